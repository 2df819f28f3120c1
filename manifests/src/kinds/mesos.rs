//! Mesos-specific fields of frameworks and tasks. Data that only Mesos understands is stored as the
//! client sent it, in the JSON form of the v1 API.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::mesos_container::MesosContainer;

/// The Mesos description of a task or executor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MesosTask {
    /// The `TaskInfo`. Unset for an executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub task: Option<Value>,
    /// The `ExecutorInfo`, if this task is an executor. An executor runs the tasks that name it in
    /// `spec.executor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub executor: Option<Value>,
    /// The framework's Mesos id, if that is not the name of the Framework. The server sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub framework_id: Option<String>,
    /// The IP address of the task's agent. The server sets it when it binds the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_ip: Option<String>,
    /// For a task of a task group: the Task of its default executor, in the same namespace and
    /// framework and on the same agent. The task starts after it and shares its network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub parent: Option<String>,
    /// For a command without an image: the user of the host that it runs as, unless it runs as its
    /// namespace's user. An agent without root accepts only its own user and `root`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The name that the program is given as `argv[0]`. Defaults to the first word of `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub argv0: Option<String>,
    /// Container settings and checks that a Task has no fields of its own for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<MesosContainer>>,
}

/// An undelivered message between a framework and its executor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Letter {
    /// Identifies the message among those for the same receiver.
    pub id: String,
    /// The payload, in Base64.
    #[serde(default)]
    pub data: String,
}

/// The event stream on which a Mesos framework receives offers and status updates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Connection {
    /// The `Mesos-Stream-Id`. A new subscription gets a new id and ends the previous stream.
    pub stream: String,
    /// The server that the framework is connected to.
    #[serde(default)]
    pub server: String,
    /// The region of that server. Only a `REGION_AWARE` framework gets offers from other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Whether the framework is currently connected.
    #[serde(default)]
    pub connected: bool,
    /// When `connected` last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<MicroTime>,
    /// The latest stream that has ended and whose acknowledgements are stored. The server of a new
    /// stream waits for this before it resends updates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flushed_stream: Option<String>,
}
