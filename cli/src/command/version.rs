//! `stoa version`.

use serde_json::{Value, json};

use crate::cluster::CliRequest;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output::{self, OutputFormat};

/// Flags of `version`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show only the client version, without contacting a server
    #[arg(long)]
    client: bool,
    /// Output format: yaml or json
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `version`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let client_version = env!("CARGO_PKG_VERSION");
    let server = if args.client {
        None
    } else {
        let cluster = args.connect.or(outer).cluster().await;
        match cluster {
            Ok(cluster) => Some(cluster.fetch(CliRequest::get("/version")).await),
            Err(failure) => Some(Err(failure)),
        }
    };
    let (server, failure) = match server {
        None => (Value::Null, None),
        Some(Ok(version)) => (version, None),
        Some(Err(failure)) => (Value::Null, Some(failure)),
    };
    match &args.output {
        Some(form) => {
            output::raw_line(&form.render(
                &json!({"clientVersion": client_version, "serverVersion": server}),
                "",
            ))?;
        }
        None => {
            output::line(&format!("Client Version: {client_version}"))?;
            if let Some(version) = server["gitVersion"].as_str() {
                output::line(&format!("Server Version: {version}"))?;
            }
        }
    }
    failure.map_or(Ok(()), Err)
}
