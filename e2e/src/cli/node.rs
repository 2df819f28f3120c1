//! `stoa-e2e node`: runs one bare store replica. The fault tests start it; it is not meant for
//! interactive use.

use std::path::PathBuf;
use std::process::ExitCode;

use stoa_harness::TestResult;
use stoa_harness::node::{self, options};

/// Flags of a node.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the replica.
    #[arg(long)]
    name: String,
    /// Data directory.
    #[arg(long)]
    dir: PathBuf,
    /// HOST:PORT for other replicas.
    #[arg(long)]
    peer_addr: String,
    /// HOST:PORT for clients.
    #[arg(long)]
    client_addr: String,
    /// HOST:PORT for etcd gRPC clients. Disabled if not set.
    #[arg(long)]
    grpc_addr: Option<String>,
    /// The initial members, as `a=HOST:PORT,b=HOST:PORT`.
    #[arg(long, required_unless_present = "join")]
    initial: Option<String>,
    /// Join an existing cluster with this member ID, which must already have been added.
    #[arg(long, requires = "cluster_id", requires = "peers")]
    join: Option<u64>,
    /// ID of the cluster to join, in hexadecimal.
    #[arg(long)]
    cluster_id: Option<String>,
    /// Peer addresses of running members.
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// Directory with the certificates.
    #[arg(long)]
    pki: PathBuf,
    /// Failpoints, for example `wal-sync=lie,apply=panic*1`.
    #[arg(long, default_value = "")]
    faults: String,
    /// Override a limit, for example `keep-entries=100`.
    #[arg(long)]
    limit: Vec<String>,
}

/// Runs the node until SIGTERM.
///
/// # Errors
/// Fails if the node cannot start or the store stops unexpectedly.
pub(crate) fn run(args: Args) -> TestResult<ExitCode> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let bootstrap = match (args.join, args.initial) {
        (Some(id), _) => {
            options::join_bootstrap(id, &args.cluster_id.unwrap_or_default(), &args.peers)?
        }
        (None, list) => options::static_bootstrap(&list.unwrap_or_default())?,
    };
    node::run(&node::Options {
        name: args.name,
        dir: args.dir,
        peer_addr: args.peer_addr,
        client_addr: args.client_addr,
        grpc_addr: args.grpc_addr,
        bootstrap,
        pki: args.pki,
        failpoints: args.faults,
        limits: args.limit,
    })?;
    Ok(ExitCode::SUCCESS)
}
