//! Records the task bindings seen on a watch: which task, on which agent, and when.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Instant;

use harness::{TestError, TestResult};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use manifests::lifecycle::TaskState;
use serde::Deserialize;

use crate::allocator::audit::AllocationAudit;

/// The tasks that were seen bound.
#[derive(Debug, Default)]
pub(in crate::allocator) struct BindingTracker {
    /// Keyed by task name.
    pub(in crate::allocator) bound: BTreeMap<String, BindingTimes>,
    /// The agent of each observed run.
    pub(in crate::allocator) audit: AllocationAudit,
}

/// When a task was bound.
#[derive(Clone, Copy, Debug)]
pub(in crate::allocator) struct BindingTimes {
    /// The server's timestamp.
    pub(in crate::allocator) at: Option<Timestamp>,
    /// When the watch delivered the binding.
    pub(in crate::allocator) seen_at: Instant,
}

/// A watch event, with only the fields needed here.
#[derive(Debug, Deserialize)]
pub(super) struct TaskWatchEvent {
    #[serde(rename = "type")]
    kind: String,
    object: PartialTask,
}

/// The fields of a task that are needed here.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PartialTask {
    pub(super) metadata: PartialTaskMeta,
    spec: PartialTaskSpec,
    status: Option<PartialTaskStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PartialTaskMeta {
    name: String,
    uid: String,
    pub(super) resource_version: String,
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

impl TaskWatchEvent {
    /// The task that changed.
    pub(super) fn into_task(self) -> TestResult<PartialTask> {
        match self.kind.as_str() {
            "ADDED" | "MODIFIED" => Ok(self.object),
            other => Err(TestError::new(format!(
                "unexpected {other} event on the task watch: this benchmark deletes no tasks"
            ))),
        }
    }
}

impl BindingTracker {
    /// Records the task's current state. Returns its name if it is newly bound and needs its
    /// agent's acknowledgement.
    pub(super) fn record(&mut self, task: PartialTask) -> Option<String> {
        let (agent, status) = (task.spec.agent?, task.status.unwrap_or_default());
        let run = format!("{}/{}", task.metadata.uid, status.attempt);
        self.audit.record_run(&run, &agent);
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
            let line = json!({ "type": "MODIFIED", "object": {
                "kind": "Task",
                "metadata": { "name": "t", "uid": "u", "resourceVersion": "7" },
                "spec": { "agent": agent, "command": ["true"] },
                "status": { "state": state, "boundAt": "2027-01-15T08:00:00.000001Z" },
            } });
            serde_json::from_value::<TaskWatchEvent>(line)
                .unwrap()
                .into_task()
                .unwrap()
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
        assert!(board.audit.finish().is_err(), "one run on two agents");
    }
}
