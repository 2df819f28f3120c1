//! `stoa drain`: moves all tasks off agents, and reports what blocks the drain.

mod losses;

use std::collections::BTreeMap;

use serde_json::json;
use stoa_client::ListWatchUpdate;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent::{Agent, DRAINED};

use super::cordon::read_agents;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, JSON, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult, PartialFailure};
use crate::follow::ChangeFeed;
use crate::header::ObjectIdentity;
use crate::output;
use crate::selection::run_all;
use crate::wait::WaitTimeout;

/// Flags of `drain`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Names of agents
    #[arg(required = true, value_name = "AGENT")]
    agents: Vec<String>,
    /// After this time, stop the remaining tasks regardless of disruption budgets. Tasks that do not
    /// restart need --force [default: never]
    #[arg(long, value_name = "TIME")]
    deadline: Option<Span>,
    /// Reason, shown to the owners of the evicted tasks
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Wait until no task is left
    #[arg(long, default_value = "true", num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    wait: bool,
    /// Return immediately; the drain continues in the background
    #[arg(long)]
    no_wait: bool,
    /// How long to wait; 0s means no limit. The drain continues after a timeout
    #[arg(
        long,
        default_value = "0s",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    timeout: WaitTimeout,
    /// Also evict what will not come back: Pods without a controller and, at the deadline, tasks that do not restart
    #[arg(long)]
    force: bool,
    /// Leave the Pods of DaemonSets running. A drain always does; kubectl needs this flag
    #[arg(long)]
    ignore_daemonsets: bool,
    /// Also evict Pods and tasks that have emptyDir volumes, whose data is deleted
    #[arg(long)]
    delete_emptydir_data: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `drain`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let agents = read_agents(&cluster, &args.agents).await?;
    let agents: Vec<_> = agents.iter().map(|(agent, _)| agent).collect();
    losses::check(&cluster, &args, &agents).await?;
    // Clear the fields of any earlier drain, so that this one starts fresh.
    let patch = json!({ "spec": {
        "unschedulable": true,
        "drain": {
            "since": null, "afterwards": null, "deadline": args.deadline, "reason": args.reason,
        },
    }});
    let writes = agents.iter().map(async |agent| {
        let request = CliRequest::patch(agent.path(), MERGE_PATCH, &patch);
        cluster.write(request).await?;
        output::line(&format!("{} draining", agent.label()))
    });
    let mut failure = PartialFailure::default();
    run_all(writes, &mut failure).await;
    failure.result()?;
    if args.no_wait || !args.wait {
        return Ok(());
    }
    let kind = &agents[0].kind;
    let names: Vec<_> = agents.iter().map(|agent| &*agent.name).collect();
    let mut tracker = DrainTracker::new(&names);
    let deadline = args.timeout.zero_as_unlimited().deadline();
    let label = kind.label();
    let follow = follow(&cluster, kind.collection_path(None), &label, &mut tracker);
    let followed = tokio::time::timeout_at(deadline, follow).await;
    match followed {
        Ok(outcome) => outcome,
        Err(_) => Err(CliError::new("timed out waiting for agents to be empty")
            .with_code(CliExitCode::Timeout)
            .hint(format!(
                "{}\nthe drain continues: run `stoa drain` to wait again, add --deadline TIME to \
                 force it, or run `stoa uncordon` to cancel it",
                tracker.remaining().join("\n")
            ))),
    }
}

async fn follow(
    cluster: &ClusterConnection,
    path: String,
    label: &str,
    tracker: &mut DrainTracker,
) -> CliResult {
    let mut feed = ChangeFeed::new(cluster, path, JSON).retry_forever();
    while !tracker.is_done() {
        let update = match feed.next().await? {
            ListWatchUpdate::Item(agent) | ListWatchUpdate::Deleted(agent)
                if !tracker.0.contains_key(ObjectIdentity::of(&agent).name) =>
            {
                continue;
            }
            ListWatchUpdate::Item(agent) => tracker.on_update(&decode(&agent)?),
            ListWatchUpdate::Deleted(agent) => tracker.on_delete(&decode(&agent)?),
            ListWatchUpdate::Synced(_) | ListWatchUpdate::Reset => continue,
        };
        match update {
            None => {}
            Some(DrainUpdate::Progress(name, text)) => {
                output::line(&format!("{label}/{name} {text}"))?
            }
            Some(DrainUpdate::Aborted(text)) => return Err(CliError::new(text)),
        }
    }
    Ok(())
}

/// An update to report to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
enum DrainUpdate {
    /// An agent's name and its progress message.
    Progress(String, String),
    /// The drain cannot complete, for this reason.
    Aborted(String),
}

/// The agents that are not drained yet, each with its last progress message.
#[derive(Debug)]
struct DrainTracker(BTreeMap<String, String>);

impl DrainTracker {
    fn new(names: &[&str]) -> Self {
        let names = names.iter();
        Self(
            names
                .map(|name| ((*name).to_owned(), String::new()))
                .collect(),
        )
    }

    fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns one status line for each agent that is not drained yet.
    fn remaining(&self) -> Vec<String> {
        let line = |(name, message): (&String, &String)| match message.as_str() {
            "" => format!("{name}: the drain has not started"),
            message => format!("{name}: {message}"),
        };
        self.0.iter().map(line).collect()
    }

    /// Handles an update of an agent.
    fn on_update(&mut self, agent: &Agent) -> Option<DrainUpdate> {
        let name = agent.metadata.name.as_deref()?;
        let last_message = self.0.get_mut(name)?;
        let drain = match &agent.spec.drain {
            Some(drain) if agent.spec.unschedulable => drain,
            _ => {
                let text = format!("agent {name} was uncordoned, which cancelled the drain");
                return Some(DrainUpdate::Aborted(text));
            }
        };
        // Until the controller starts this drain, the condition is left over from an earlier one.
        drain.since.as_ref()?;
        let mut conditions = agent.status.as_ref()?.conditions.iter();
        let condition = conditions.find(|known| known.kind == DRAINED)?;
        if condition.status == "True" {
            let line = DrainUpdate::Progress(name.to_owned(), "drained".to_owned());
            self.0.remove(name);
            return Some(line);
        }
        let message = condition.message.as_deref().unwrap_or_default();
        if last_message == message {
            return None;
        }
        message.clone_into(last_message);
        Some(DrainUpdate::Progress(
            name.to_owned(),
            format!("draining: {message}"),
        ))
    }

    /// Handles the deletion of an agent.
    fn on_delete(&self, agent: &Agent) -> Option<DrainUpdate> {
        let name = agent.metadata.name.as_deref()?;
        let known = self.0.contains_key(name);
        known.then(|| DrainUpdate::Aborted(format!("agent {name} was deleted during the drain")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn agent(drain: &Value, drained: &str, message: &str) -> Agent {
        let agent = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a"},
            "spec": {"unschedulable": true, "drain": drain},
            "status": {"conditions": [{"type": DRAINED, "status": drained, "message": message}]},
        });
        decode(&agent).unwrap()
    }

    #[test]
    fn progress_is_reported_once_and_until_the_agent_is_empty() {
        let mut tracker = DrainTracker::new(&["a", "b"]);
        let line = |text: &str| Some(DrainUpdate::Progress("a".to_owned(), text.to_owned()));
        let requested = json!({});
        let begun = json!({"since": "2026-01-01T00:00:00Z"});
        assert_eq!(tracker.on_update(&agent(&requested, "True", "")), None);
        let two = agent(&begun, "False", "2 tasks are left");
        assert_eq!(tracker.on_update(&two), line("draining: 2 tasks are left"));
        assert_eq!(tracker.on_update(&two), None);
        assert_eq!(
            tracker.remaining(),
            ["a: 2 tasks are left", "b: the drain has not started"]
        );
        assert_eq!(
            tracker.on_update(&agent(&begun, "True", "")),
            line("drained")
        );
        assert_eq!(tracker.on_update(&agent(&Value::Null, "True", "")), None);
        assert_eq!(tracker.remaining().len(), 1);
    }

    #[test]
    fn cancelled_drain_ends_the_wait() {
        let mut tracker = DrainTracker::new(&["a"]);
        let gone = agent(&Value::Null, "True", "");
        for events in [tracker.on_update(&gone), tracker.on_delete(&gone)] {
            assert!(
                matches!(events, Some(DrainUpdate::Aborted(_))),
                "{events:?}"
            );
        }
    }
}
