//! Mesos-specific fields of frameworks and tasks. Data that only Mesos understands is stored as the
//! client sent it, in the JSON form of the v1 API.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    /// Whether the framework is currently connected.
    #[serde(default)]
    pub connected: bool,
    /// When `connected` last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<MicroTime>,
}
