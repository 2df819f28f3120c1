//! Agents that start and stop their tasks at once. They decode as little as they can.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use stoa_controllers::txn::{format_micro_time, format_time};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::TaskState;

use crate::server::status_patch;

/// They have capacity for 2,000 Pods.
pub(super) const AGENT_COUNT: usize = 20;

pub(super) fn agent_name(index: usize) -> String {
    format!("agent-{index}")
}

/// The fields of a Task that the agents and the framework read.
#[derive(Debug, Deserialize)]
pub(super) struct SeenTask<'a> {
    #[serde(borrow)]
    pub metadata: SeenMetadata<'a>,
    spec: SeenSpec<'a>,
    pub status: SeenStatus,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SeenMetadata<'a> {
    name: &'a str,
    uid: &'a str,
    pub resource_version: &'a str,
}

#[derive(Debug, Deserialize)]
struct SeenSpec<'a> {
    agent: Option<&'a str>,
    #[serde(default)]
    killed: bool,
    pod: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
pub(super) struct SeenStatus {
    #[serde(default)]
    state: TaskState,
    #[serde(default)]
    pub updates: Vec<IgnoredAny>,
}

#[derive(Debug, Default)]
pub(super) struct ModelledAgents {
    /// Whether a task finishes as soon as it runs. Otherwise it runs until it is killed.
    pub finishes_tasks: bool,
    pub started_count: usize,
    pub removed_count: usize,
    /// The last state that was reported for each task.
    reported: BTreeMap<String, TaskState>,
    /// The reports that each agent has yet to send.
    pub reports: BTreeMap<String, Vec<TransactionOperation>>,
}

impl ModelledAgents {
    pub(super) fn on_task(&mut self, task: &SeenTask<'_>, now_ms: u64) {
        let Some(agent) = task.spec.agent else { return };
        let next = match (task.status.state, task.spec.killed) {
            (TaskState::Staging, _) => TaskState::Running,
            (TaskState::Running, true) => TaskState::Killed,
            (TaskState::Running, false) if self.finishes_tasks => TaskState::Finished,
            (_, _) => return,
        };
        let SeenMetadata { name, uid, .. } = task.metadata;
        if self.reported.insert(name.to_owned(), next) == Some(next) {
            return;
        }
        self.started_count += usize::from(next == TaskState::Running);
        let status = status(next, task.spec.pod.is_some(), now_ms);
        let patch = json!({ "metadata": { "uid": uid }, "status": status });
        let report = status_patch(("stoa.dev/v1", "tasks", name), patch);
        self.reports
            .entry(agent.to_owned())
            .or_default()
            .push(report);
    }

    pub(super) fn on_removed(&mut self, task: &SeenTask<'_>) {
        self.reported.remove(task.metadata.name);
        self.removed_count += 1;
    }
}

fn status(state: TaskState, is_pod: bool, now_ms: u64) -> Value {
    let is_running = state == TaskState::Running;
    let mut status = json!({ "state": state, "source": "Agent" });
    if is_running {
        status["startedAt"] = format_micro_time(now_ms).into();
    } else {
        status["finishedAt"] = format_micro_time(now_ms).into();
        status["exitCode"] = 0.into();
    }
    if is_pod {
        let now = format_time(now_ms);
        let container = if is_running {
            json!({ "running": { "startedAt": now } })
        } else {
            json!({ "terminated": { "exitCode": 0, "startedAt": now, "finishedAt": now } })
        };
        status["containers"] = json!([{
            "name": "main", "image": "registry.example.com/web:1", "imageID": "", "restartCount": 0,
            "state": container, "ready": is_running, "started": is_running,
        }]);
    }
    status
}
