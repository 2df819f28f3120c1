//! `stoa test-cluster`: a cluster in memory and in virtual time, which a test drives with lines of JSON.
//!
//! `stoa_framework.testing.TestCluster` is its client, and tests it. Each request gets one response, which
//! also has the time and the objects that have changed.

mod agents;
mod cluster;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::bundle::TransactionOperation;
use stoa_objects::params::FieldValidation;

use self::cluster::{ObjectChange, VirtualCluster};
use crate::exit::{CliError, CliResult};
use crate::output;

/// One line of standard input.
#[derive(Debug, Deserialize)]
#[serde(
    rename_all = "camelCase",
    rename_all_fields = "camelCase",
    deny_unknown_fields
)]
enum ClusterRequest {
    /// Applies a transaction as an administrator. The controllers see it at the next `Advance`.
    Write(Vec<TransactionOperation>),
    /// The same, but an unknown field is an error.
    WriteStrictly(Vec<TransactionOperation>),
    /// Returns `frameworks/NAME/scores?agents=all`.
    Scores { namespace: String, name: String },
    /// Lets the command of a task exit.
    Exit {
        namespace: String,
        name: String,
        code: i32,
    },
    /// Runs the controllers and the agents until this time, or until an instant at which an object changes.
    Advance { until_ms: u64 },
}

/// One line of standard output.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClusterResponse {
    #[serde(flatten)]
    outcome: RequestOutcome,
    now_ms: u64,
    changes: Vec<ObjectChange>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
enum RequestOutcome {
    Result(Value),
    /// A `Status`, as a server sends it.
    Failure(Value),
}

/// Serves requests until standard input ends.
pub(crate) async fn run() -> CliResult {
    // The server's reconcilers block on futures, which never complete on a thread of the runtime.
    let served = tokio::task::spawn_blocking(serve).await;
    served.map_err(|error| CliError::new("the test cluster has failed").with_cause(error))?
}

fn serve() -> CliResult {
    let mut cluster = VirtualCluster::start()
        .map_err(|error| CliError::new("the test cluster cannot start").with_cause(error))?;

    for line in std::io::stdin().lines() {
        let line =
            line.map_err(|error| CliError::new("cannot read standard input").with_cause(error))?;
        let request = serde_json::from_str(&line).map_err(|error| {
            CliError::new("standard input has a line that is not a request")
                .with_cause(error)
                .hint("use this command through stoa_framework.testing.TestCluster")
        })?;

        let outcome = match request {
            ClusterRequest::Write(operations) => cluster.write(operations, FieldValidation::Warn),
            ClusterRequest::WriteStrictly(operations) => {
                cluster.write(operations, FieldValidation::Strict)
            }
            ClusterRequest::Scores { namespace, name } => cluster.scores(&namespace, &name),
            ClusterRequest::Exit {
                namespace,
                name,
                code,
            } => cluster.exit(&namespace, &name, code).map(|()| Value::Null),
            ClusterRequest::Advance { until_ms } => cluster.advance(until_ms).map(|()| Value::Null),
        };
        let response = ClusterResponse {
            outcome: match outcome {
                Ok(result) => RequestOutcome::Result(result),
                Err(error) => RequestOutcome::Failure(error.to_status()),
            },
            now_ms: cluster.now_ms(),
            changes: cluster.take_changes(),
        };
        output::raw_line(&serde_json::to_string(&response).expect("a response is plain data"))?;
    }
    Ok(())
}
