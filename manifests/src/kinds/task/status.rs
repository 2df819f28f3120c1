//! The status of a `Task`.

use k8s_openapi::api::core::v1::{ContainerPort, ContainerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::condition::Condition;
use crate::explain::Explanation;
use crate::kinds::kubernetes;
use crate::kinds::mesos::Letter;
use crate::lifecycle::TaskState;
use crate::resources::ResourceList;

/// What the cluster knows of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskStatus {
    /// The task's state.
    #[serde(default)]
    pub state: TaskState,
    /// Who reported the state: `Scheduler`, `Agent` or `Controller`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// One CamelCase word on why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A sentence on why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The agent of the present or last run.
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
    /// When the task was bound to its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bound_at: Option<MicroTime>,
    /// When the command was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<MicroTime>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<MicroTime>,
    /// A retry does not begin before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,
    /// Why the task waits, as the scheduler computed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Explanation>,
    /// Whether all its readiness checks succeed. Absent: it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Where the task is reached: `hostPort` is the one that it got.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerPort>")]
    pub ports: Vec<ContainerPort>,
    /// Its own address, if it has a network of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Each process, of a task that has an image or several of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerStatus>")]
    pub containers: Vec<ContainerStatus>,
    /// Limits the machine could not enforce, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// Why the present run is being stopped though nothing is wrong with the task, or why the last one was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<Eviction>,
    /// What the present or last run was made from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Process>,
    /// For a task of a Mesos framework: statuses (`TaskStatus`) that the framework has not acknowledged yet,
    /// the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::schema::any_objects")]
    pub updates: Vec<Value>,
    /// What its executor said last (`TaskStatus`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub report: Option<Value>,
    /// For an executor: messages of its framework that it has not been given yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inbox: Vec<Letter>,
    /// For an executor: its messages that the framework has not been given yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outbox: Vec<Letter>,
    /// `Scheduled`, `Started`, `Complete`, `Failed`, for `kubectl wait --for=condition=...`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// Why a run is stopped though nothing is wrong with the task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Eviction {
    /// `Preempted`, `Reclaimed`, `Drained` or `Moved`.
    pub reason: String,
    /// A sentence on why, which names who needs the room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The run that is stopped: `status.attempt` at the time.
    #[serde(default)]
    pub attempt: u32,
    /// When the controllers asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<MicroTime>,
}

/// What a run was made from. A change of the spec that asks for another process shows against it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    /// Digest of the fields that shape the process: command, environment, resources and limits.
    #[serde(default)]
    pub digest: String,
    /// What the run is charged for.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
    /// The first attempt of this shape: `retry.maxAttempts` and pauses count from it.
    #[serde(default)]
    pub since: u32,
}
