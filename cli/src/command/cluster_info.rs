//! `stoa cluster-info`.

use crate::cluster::CliRequest;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output;

/// Flags of `cluster-info`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `cluster-info`. Fails unless a server responds and accepts the credentials.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    cluster.fetch(CliRequest::get("/api")).await?;
    let server = cluster.server.trim_end_matches('/');
    output::line(&format!("Kubernetes control plane is running at {server}"))
}
