//! `stoa auth rotate-ca`: rotates the cluster's CA without downtime.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_client::ApiRequestError;
use stoa_manifests::codec;
use tokio::time::{Instant, sleep};

use crate::cluster::{CliRequest, ClusterConnection, without_hint};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::output;

const PATH: &str = "/apis/stoa.dev/v1/authorities";

/// How long to wait for the servers. Each stage takes a second or two.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Hint for agents that a finished rotation has locked out.
const REJOIN_HINT: &str = "  restart a locked-out agent with a fresh join token (`stoa token create`): it rejoins under its \
                      name and keeps its running tasks";

/// Flags of `auth rotate-ca`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Remove the old CA, once agents and users have new certificates
    #[arg(long)]
    finish: bool,
    /// With --finish: lock out agents and users that still have certificates from the old CA
    #[arg(long, requires = "finish")]
    force: bool,
    /// Only show the current stage, and who still uses the old CA
    #[arg(long, conflicts_with = "finish")]
    status: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RotationStatus {
    stage: String,
    behind: Vec<LaggingServer>,
    /// Some of the clients that still have an old certificate.
    late: Vec<String>,
    late_count: u64,
}

#[derive(Debug, Deserialize)]
struct LaggingServer {
    name: String,
    reason: String,
}

impl RotationStatus {
    /// A CA that has never been rotated has no status.
    fn of(rotation: &Value) -> Self {
        codec::from_value(&rotation["status"]).unwrap_or_default()
    }
}

/// Runs `auth rotate-ca`.
pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    if args.status {
        return output::line(&format_status(&cluster.fetch(CliRequest::get(PATH)).await?));
    }
    let (path, goal) = if args.finish {
        (format!("{PATH}/new/finish"), "Done")
    } else {
        (PATH.to_owned(), "Issue")
    };
    let body = json!({"force": args.force});
    let started = match cluster.send(CliRequest::post(path, &body)).await {
        Ok(response) => response.value,
        // The rotation is at another stage, and the message says what to do.
        Err(ApiRequestError::Status(status)) if status.code == 409 => {
            return Err(without_hint(&status));
        }
        Err(e) => return Err(cluster.to_cli_error(e)),
    };
    let rotation = wait_for_stage(&cluster, started, goal).await?;
    output::line(&format_status(&rotation))?;
    if has_reached(&rotation, goal) {
        return Ok(());
    }
    Err(CliError::new("timed out waiting for all servers to reach the next stage")
        .with_code(CliExitCode::Timeout)
        .hint("the rotation continues in the background; check it with `stoa auth rotate-ca --status`"))
}

/// Polls until all servers have reached the stage or the timeout expires, and returns the last
/// status.
async fn wait_for_stage(
    cluster: &ClusterConnection,
    mut rotation: Value,
    goal: &str,
) -> CliResult<Value> {
    let deadline = Instant::now() + TIMEOUT;
    while !has_reached(&rotation, goal) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        rotation = cluster.fetch(CliRequest::get(PATH)).await?;
    }
    Ok(rotation)
}

/// Returns true if the rotation has reached or passed this stage on every server.
fn has_reached(rotation: &Value, goal: &str) -> bool {
    let status = RotationStatus::of(rotation);
    let is_there = status.stage == goal || (status.stage == "Show" && goal == "Issue");
    is_there && status.behind.is_empty()
}

/// Formats the status of a rotation.
fn format_status(rotation: &Value) -> String {
    let status = RotationStatus::of(rotation);
    let mut lines =
        vec![match status.stage.as_str() {
        "Trust" => "the servers are adding the new CA to their trust bundles",
        "Issue" => {
            "all servers trust the new CA, which now signs agent and user certificates. Agents \
             renew theirs automatically. Replace copied kubeconfigs with the new one from a \
             server's data directory, issue users' kubeconfigs and programs' tokens again, and \
             update ca.crt in other programs. Then run: stoa auth rotate-ca --finish"
        }
        "Show" => "the servers are switching to certificates from the new CA",
        "Done" => "the rotation is complete, and the old CA is no longer trusted",
        _ => "the CA has never been rotated",
    }
    .to_owned()];
    for LaggingServer { name, reason } in &status.behind {
        lines.push(format!("  server {name}: {reason}"));
    }
    if !status.late.is_empty() {
        let count = status.late_count;
        let late = status.late.join(", ");
        lines.push(format!("  {count} still with an old certificate: {late}"));
        if status.stage == "Done" {
            lines.push(REJOIN_HINT.to_owned());
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_is_reached_when_no_server_is_behind() {
        let behind = json!([{"name": "s3", "reason": "it has not reached this stage yet"}]);
        for (stage, behind, goal, expected) in [
            ("Trust", json!([]), "Issue", false),
            ("Issue", json!([]), "Issue", true),
            ("Issue", behind.clone(), "Issue", false),
            ("Show", json!([]), "Issue", true),
            ("Show", json!([]), "Done", false),
            ("Done", json!([]), "Done", true),
        ] {
            let rotation = json!({"status": {"stage": stage, "behind": behind}});
            assert_eq!(has_reached(&rotation, goal), expected, "{stage} {goal}");
        }
        let rotation = json!({"status": {
            "stage": "Issue", "behind": behind, "late": ["jane"], "lateCount": 3,
        }});
        let text = format_status(&rotation);
        assert!(
            text.contains("server s3: it has not reached this stage yet"),
            "{text}"
        );
        assert!(
            text.contains("3 still with an old certificate: jane"),
            "{text}"
        );
        assert_eq!(format_status(&json!({})), "the CA has never been rotated");
    }
}
