//! The status of a `Task`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerPort, ContainerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AgentChoice, PilotStatus};
use crate::condition::Condition;
use crate::duration::Span;
use crate::explain::Explanation;
use crate::kinds::after::After;
use crate::kinds::kubernetes;
use crate::kinds::mesos::Letter;
use crate::resources::ResourceList;
use crate::task_state::TaskState;

/// The observed state of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskStatus {
    /// The task's state.
    #[serde(default)]
    pub state: TaskState,
    /// The component that reported the state: `Scheduler`, `Agent` or `Controller`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// A CamelCase reason for the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable explanation of the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The agent of the current or last run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// Number of earlier runs.
    #[serde(default)]
    pub attempt: u32,
    /// Exit code of the last run; 128 + n for signal n.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Signal that ended the last run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// When the task was submitted, which determines its place in the queue. A member of a group
    /// has the group's time. Only the server sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_at: Option<MicroTime>,
    /// Who created the task, or is the author of its workload or group. Only the server sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// When the task was bound to its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound_at: Option<MicroTime>,
    /// When the command was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<MicroTime>,
    /// When the last run ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<MicroTime>,
    /// The most memory that the last run used, without its page cache. The agent reports it at the run's end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_memory_bytes: Option<i64>,
    /// The CPU time of the last run's processes. The agent reports it at the run's end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milliseconds: Option<u64>,
    /// The files of the current or last run that its agent has removed because its disk was full.
    /// It has the latest removal of each kind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_files: Vec<RemovedFiles>,
    /// Up to five runs before the current one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_runs: Vec<RunSummary>,
    /// For a pilot of an array: the indexes that have ended, and the one that runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pilot: Option<Box<PilotStatus>>,
    /// For a task of a Mesos framework: the time of its last status update. Only the server sets
    /// this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_at: Option<MicroTime>,
    /// The earliest time at which the next run may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,
    /// While the task is pending: the agent that its external scheduler has chosen, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choice: Option<AgentChoice>,
    /// Why the task is pending, as computed by the scheduler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Explanation>,
    /// Whether all readiness probes succeed. Unset if the task has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// The result of the task's Mesos health check. Unset until the check has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// The number of consecutive failures of that health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_failures: Option<u32>,
    /// The result of the task's Mesos check: an exit code, an HTTP status, or for TCP 1 if it
    /// connected and 0 if not. Unset while there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_result: Option<i32>,
    /// The task's ports, with the assigned `hostPort` of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerPort>")]
    pub ports: Vec<ContainerPort>,
    /// The task's IP address, if it has its own network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The status of each container, if the task has an image or several containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerStatus>")]
    pub containers: Vec<ContainerStatus>,
    /// Descriptions of the limits that the host could not enforce.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// Why the current run is being evicted, or why the last one was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<Eviction>,
    /// The spec from which the current or last run was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Process>,
    /// For a task of a Mesos framework: the status updates (`TaskStatus`) that the framework has
    /// not acknowledged yet, oldest first. The last acknowledged one may stay for about 20 s: see the
    /// framework's `status.acknowledgedRevision`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub updates: Vec<Value>,
    /// The last status update (`TaskStatus`) from the task's executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub report: Option<Value>,
    /// For a task of a Mesos task group: the container id of its default executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_container_id: Option<String>,
    /// For an executor: undelivered messages from its framework.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inbox: Vec<Letter>,
    /// For an executor: undelivered messages to its framework.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outbox: Vec<Letter>,
    /// `Scheduled`, `Started`, `Complete`, `Failed`, for `kubectl wait --for=condition=...`.
    /// `Reconciling` and `Stalled`, for Helm.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// The times, the host, the request, the usage and the result of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunSummary {
    /// Its `status.attempt`.
    #[serde(default)]
    pub attempt: u32,
    /// Its last state.
    #[serde(default)]
    pub state: TaskState,
    /// The reason for that state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Its exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// When it began to wait, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_at: Option<MicroTime>,
    /// When its command was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<MicroTime>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<MicroTime>,
    /// When the next run began to wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeued_at: Option<MicroTime>,
    /// The most memory that it used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_memory_bytes: Option<i64>,
    /// The CPU time of its processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milliseconds: Option<u64>,
    /// Its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The submitter as whose account it executed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The resources that it was charged for.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
}

impl TaskStatus {
    /// Returns the reason and the message of the state. For an evicted run, they are the eviction's: its
    /// agent reports only that it was told to stop.
    #[must_use]
    pub fn cause(&self) -> (Option<&str>, Option<&str>) {
        if let Some(eviction) = &self.eviction
            && eviction.attempt == self.attempt
            && self.state == TaskState::Killed
        {
            return (Some(&eviction.reason), eviction.message.as_deref());
        }
        (self.reason.as_deref(), self.message.as_deref())
    }

    /// Describes the current run, which may still wait.
    #[must_use]
    pub fn run_summary(&self) -> RunSummary {
        let queued_at = match self.earlier_runs.last() {
            Some(previous) => previous.requeued_at.clone(),
            None if self.attempt == 0 => self.queued_at.clone(),
            None => None,
        };
        let mut summary = RunSummary {
            attempt: self.attempt,
            state: self.state,
            queued_at,
            started_at: self.started_at.clone(),
            finished_at: self.finished_at.clone(),
            ..RunSummary::default()
        };

        // A pending task still has the agent, the process and the results of its previous run.
        if self.state != TaskState::Pending {
            summary.agent.clone_from(&self.agent);
            if let Some(process) = &self.process {
                summary.account.clone_from(&process.account);
                summary.resources.clone_from(&process.resources);
            }
        }
        if self.state.is_terminal() {
            let (reason, _) = self.cause();
            summary.reason = reason.map(str::to_owned);
            summary.exit_code = self.exit_code;
            summary.peak_memory_bytes = self.peak_memory_bytes;
            summary.cpu_milliseconds = self.cpu_milliseconds;
        }
        summary
    }
}

/// A removal of a run's files by its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RemovedFiles {
    /// What was removed.
    pub kind: RemovedFilesKind,
    /// When it was removed.
    pub at: Time,
    /// A human-readable explanation: what was removed, how much, and why.
    pub message: String,
}

/// The part of a run's files that was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RemovedFilesKind {
    /// Everything in the sandbox of an ended run, except its logs.
    Sandbox,
    /// All logs of an ended run, or the rotated log files of a running one.
    Logs,
}

/// Why a healthy run is evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Eviction {
    /// `Preempted`, `Reclaimed`, `Drained` or `Moved`, or `Evicted` for another disruption of a Job's Pod.
    pub reason: String,
    /// A human-readable explanation, which names what needs the capacity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The `status.attempt` of the evicted run.
    #[serde(default)]
    pub attempt: u32,
    /// When the controllers requested the eviction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<MicroTime>,
}

/// The spec from which a run was started. It is used to detect spec changes that require a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    /// Digest of the fields that define the process: command, environment, resources and limits.
    #[serde(default)]
    pub digest: String,
    /// The resources that the run is charged for.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
    /// For a run that uses several sources, or was handed to another reservation: the part of `resources`
    /// that each reservation (`namespace/name`) provides. The rest is unreserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: BTreeMap<String, ResourceList>,
    /// True if the run's CPUs are revocable: other tasks have requested them, and go first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// True if `spec.revocable` was unset during the run, which can still be preempted as before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_revocable: bool,
    /// The run's time limit: the task's `maxRunTime`, or what its pool imposes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_run_time: Option<Span>,
    /// The run's longest grace period at its time limit, in a preemption or before a reservation: the
    /// task's own when it was bound, or its pool's `runTime.maxGracePeriod` if that is shorter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_grace_period: Option<Span>,
    /// For a run in capacity that is held for other work: when that work is expected to need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backfill_until: Option<MicroTime>,
    /// In a pool with a budget: what an hour of the run costs, in millionths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub price_millionths: Option<i64>,
    /// The volumes of the claims that the run mounts, by the name of the claim.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, crate::kinds::BoundClaim>,
    /// The parents that the run has waited for. A later run does without those that have been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Box<After>>,
    /// The submitter as whose account the run executes, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The user whose variables the run has, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables_of: Option<String>,
    /// For a Pod with a rank: the hosts of its gang's Pods, by rank.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// True if another agent suits the task, and has not been tried. A run that cannot start is then
    /// `Dropped` instead of `Failed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_agent: bool,
    /// The first attempt with this digest. `retry.maxAttempts` and the backoff count from it.
    #[serde(default)]
    pub since: u32,
}
