//! `stoa auth rotate-ca`: gives the cluster a new CA while it works.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::{Ask, Cluster};
use crate::connect::Connect;
use crate::exit::{Code, Failure, Outcome};
use crate::output;

const PATH: &str = "/apis/stoa.dev/v1/authorities";

/// Longest wait for the servers. They need a second or two for each stage.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pause between two looks.
const PAUSE: Duration = Duration::from_millis(500);

/// What to do about the agents that a finished rotation has left behind.
const REJOIN: &str = "  restart a locked-out agent with a fresh join token (`stoa token create`): it rejoins under its \
                      name and keeps its running tasks";

/// Flags of `auth rotate-ca`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Drop the old CA, once agents and people have new certificates
    #[arg(long)]
    finish: bool,
    /// With --finish: lock out the agents and people that lack the new CA
    #[arg(long, requires = "finish")]
    force: bool,
    /// Only show the stage, and who lacks the new CA
    #[arg(long, conflicts_with = "finish")]
    status: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Runs `auth rotate-ca`.
pub(super) async fn run(args: Args, outer: &Connect) -> Outcome {
    let cluster = args.connect.or(outer).cluster().await?;
    if args.status {
        return output::line(&told(&cluster.fetch(Ask::get(PATH)).await?));
    }
    let (path, goal) = match args.finish {
        true => (format!("{PATH}/new/finish"), "Done"),
        false => (PATH.to_owned(), "Issue"),
    };
    let body = json!({"force": args.force});
    let begun = cluster.fetch(Ask::post(path, &body)).await?;
    let change = settled(&cluster, begun, goal).await?;
    output::line(&told(&change))?;
    if is_at(&change, goal) {
        return Ok(());
    }
    Err(Failure::new("not all servers have followed in time")
        .with_code(Code::Timeout)
        .hint("they go on by themselves: look with `stoa auth rotate-ca --status`"))
}

/// The change once all servers have reached this stage, or when patience ends.
async fn settled(cluster: &Cluster, mut change: Value, goal: &str) -> Outcome<Value> {
    let deadline = Instant::now() + PATIENCE;
    while !is_at(&change, goal) && Instant::now() < deadline {
        sleep(PAUSE).await;
        change = cluster.fetch(Ask::get(PATH)).await?;
    }
    Ok(change)
}

/// True if the change has got this far on every server. One that is further on is not waited for.
fn is_at(change: &Value, goal: &str) -> bool {
    let status = &change["status"];
    let is_there = status["stage"] == goal || (status["stage"] == "Show" && goal == "Issue");
    is_there && status["behind"].as_array().is_none_or(Vec::is_empty)
}

/// What people read about a change.
fn told(change: &Value) -> String {
    let status = &change["status"];
    let mut lines = vec![match status["stage"].as_str().unwrap_or_default() {
        "Trust" => "the servers learn to trust the new CA",
        "Issue" => {
            "all servers trust the new CA, and it signs for agents and people. Agents renew their certificates by \
             themselves. Replace copies of kubeconfigs by the fresh one in a server's data directory, and ca.crt \
             where other programs have it. Then: stoa auth rotate-ca --finish"
        }
        "Show" => "the servers change to certificates of the new CA",
        "Done" => "the cluster has its new CA, and the old one counts no more",
        _ => "the CA has never been replaced",
    }
    .to_owned()];
    for server in status["behind"].as_array().into_iter().flatten() {
        let word = |field: &str| server[field].as_str().unwrap_or_default();
        lines.push(format!("  server {}: {}", word("name"), word("reason")));
    }
    let late = status["late"].as_array().into_iter().flatten();
    let late: Vec<&str> = late.filter_map(Value::as_str).collect();
    if !late.is_empty() {
        let count = &status["lateCount"];
        let late = late.join(", ");
        lines.push(format!("  {count} still with an old certificate: {late}"));
        if status["stage"] == "Done" {
            lines.push(REJOIN.to_owned());
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_is_reached_when_no_server_is_behind() {
        let behind = json!([{"name": "s3", "reason": "it has not got there yet"}]);
        for (stage, behind, goal, expected) in [
            ("Trust", json!([]), "Issue", false),
            ("Issue", json!([]), "Issue", true),
            ("Issue", behind.clone(), "Issue", false),
            ("Show", json!([]), "Issue", true),
            ("Show", json!([]), "Done", false),
            ("Done", json!([]), "Done", true),
        ] {
            let change = json!({"status": {"stage": stage, "behind": behind}});
            assert_eq!(is_at(&change, goal), expected, "{stage} {goal}");
        }
        let change = json!({"status": {
            "stage": "Issue", "behind": behind, "late": ["jane"], "lateCount": 3,
        }});
        let text = told(&change);
        assert!(
            text.contains("server s3: it has not got there yet"),
            "{text}"
        );
        assert!(
            text.contains("3 still with an old certificate: jane"),
            "{text}"
        );
        assert_eq!(told(&json!({})), "the CA has never been replaced");
    }
}
