//! Records the task bindings seen on a watch: which task, on which agent, and when.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde::Deserialize;
use stoa_manifests::lifecycle::TaskState;

use super::watch::Versioned;

/// The tasks that were seen bound.
#[derive(Debug, Default)]
pub struct BindingTracker {
    /// Keyed by task name.
    pub bound: BTreeMap<String, BindingTimes>,
    /// Each observed run, with each agent on which it was seen.
    pub runs: BTreeSet<(String, String)>,
    /// The number of tasks whose report is committed.
    pub reported: usize,
}

/// When a task was bound.
#[derive(Clone, Copy, Debug)]
pub struct BindingTimes {
    /// The server's timestamp.
    pub at: Option<Timestamp>,
    /// When the watch delivered the binding.
    pub seen_at: Instant,
}

/// The fields of a task that are needed here.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PartialTask {
    metadata: PartialTaskMeta,
    spec: PartialTaskSpec,
    status: Option<PartialTaskStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialTaskMeta {
    name: String,
    uid: String,
    resource_version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PartialTaskSpec {
    agent: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialTaskStatus {
    state: TaskState,
    attempt: u32,
    bound_at: Option<MicroTime>,
}

impl Versioned for PartialTask {
    fn resource_version(&self) -> &str {
        &self.metadata.resource_version
    }
}

impl BindingTracker {
    /// Records the task's current state. Returns its name if it is newly bound and needs its
    /// agent's acknowledgement.
    pub(super) fn record(&mut self, task: PartialTask) -> Option<String> {
        let (agent, status) = (task.spec.agent?, task.status.unwrap_or_default());
        let run = format!("{}/{}", task.metadata.uid, status.attempt);
        self.runs.insert((run, agent));
        let Entry::Vacant(entry) = self.bound.entry(task.metadata.name) else {
            return None;
        };
        let name = entry.key().clone();
        entry.insert(BindingTimes {
            at: status.bound_at.map(|at| at.0),
            seen_at: Instant::now(),
        });
        (status.state == TaskState::Staging).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_is_acknowledged_once() {
        let mut board = BindingTracker::default();
        let reported = |agent: Option<&str>, state: &str| {
            let task = json!({
                "kind": "Task",
                "metadata": { "name": "t", "uid": "u", "resourceVersion": "7" },
                "spec": { "agent": agent, "command": ["true"] },
                "status": { "state": state, "boundAt": "2027-01-15T08:00:00.000001Z" },
            });
            serde_json::from_value(task).unwrap()
        };
        for (agent, state, acknowledged) in [
            (None, "Pending", false),
            (Some("a"), "Staging", true),
            (Some("a"), "Staging", false),
            (Some("a"), "Running", false),
        ] {
            let name = board.record(reported(agent, state));
            assert_eq!(name.is_some(), acknowledged, "{agent:?} {state}");
        }
        assert!(board.bound["t"].at.is_some());
        board.record(reported(Some("b"), "Running"));
        let runs = ["a", "b"].map(|agent| ("u/0".to_owned(), agent.to_owned()));
        assert_eq!(board.runs, runs.into(), "one run on two agents");
    }
}
