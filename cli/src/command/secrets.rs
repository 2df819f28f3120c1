//! `stoa secrets rotate`: re-encrypts all encrypted data in the store with a new key.

use clap::Subcommand;
use serde_json::{Value, json};

use crate::cluster::CliRequest;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output;

const PATH: &str = "/apis/stoa.dev/v1/datakeys";

/// Flags of `secrets`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: SecretsCommand,
}

#[derive(Debug, Subcommand)]
enum SecretsCommand {
    /// Re-encrypt all Secrets in the store with a new key, without downtime
    Rotate {
        #[command(flatten)]
        connect: ConnectionFlags,
    },
}

/// Runs `secrets`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let SecretsCommand::Rotate { connect } = args.action;
    let cluster = connect.or(outer).cluster().await?;
    let response: Value = cluster.fetch(CliRequest::post(PATH, &json!({}))).await?;
    output::line(response["message"].as_str().unwrap_or("rotated"))
}
