//! `POST /apis/stoa.dev/v1/agents/NAME/keptruns`: an agent asks for which runs of deleted tasks it must
//! keep the logs and files. The server answers from a linearizable read.

use serde::{Deserialize, Serialize};

/// The body of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptRunsRequest {
    /// The cluster id that the agent expects, in decimal. Another cluster rejects the request.
    pub cluster: String,
    /// The tasks that have disappeared from the agent.
    #[serde(default)]
    pub tasks: Vec<DeletedTask>,
    /// The histories for which the agent keeps runs.
    #[serde(default)]
    pub heads: Vec<HistoryHead>,
}

impl KeptRunsRequest {
    /// The most tasks in one request, and the most heads.
    pub const ITEMS_MAX: usize = 1_000;
}

/// A task that rows may name as their source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedTask {
    /// Its namespace. Empty if a power cut has taken the run's checkpoint.
    pub namespace: String,
    /// Its uid.
    pub uid: String,
    /// For a pilot: the name of its array's head.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pilot_head: Option<String>,
    /// A resourceVersion at which it had not ended, or 0. No older object has its row.
    #[serde(default)]
    pub live_version: u64,
}

/// Identifies the head of a RunHistory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryHead {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

/// The response, with one entry for each of the request's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptRunsResponse {
    /// For each task: the history that has its rows, if any.
    pub task_heads: Vec<Option<HistoryHead>>,
    /// For each head: whether it exists.
    pub heads_exist: Vec<bool>,
}
