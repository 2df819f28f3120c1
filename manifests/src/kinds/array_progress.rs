//! `ArrayProgress`: what the controller of an array stores in the head of its RunHistory.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the controller of an array must remember besides the Job's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArrayProgress {
    /// The mean duration of recent runs, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_duration_us: Option<u64>,
    /// The value of the Job's annotation `stoa.dev/rerun` since which failures count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rerun: Option<String>,
    /// The number of indexes that have failed since then, without the cancelled ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_index_count: Option<i32>,
    /// By the name of each parent in `stoa.dev/after-each`: the indexes that had not succeeded there when
    /// it was last seen.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited: BTreeMap<String, String>,
    /// The number of each index's ended runs. It may be too high for an index that has succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<IndexGroup>,
    /// For the indexes that will run again: the failures that count against `backoffLimitPerIndex`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<IndexGroup>,
    /// For the indexes that will run again: the runs whose supervisor has died.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supervisor_losses: Vec<IndexGroup>,
    /// For the indexes in a backoff: its end, in Unix seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backoff_ends: Vec<IndexGroup>,
    /// The indexes that followed a slow one, and are handed out one at a time.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub single_indexes: String,
    /// The pilots that have ended without starting an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_failures: Option<PilotStartFailures>,
    /// The range that was handed out last. A cache that lacks it does not show which indexes are free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_range: Option<PilotRangeRef>,
}

/// Indexes that have a number in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IndexGroup {
    /// The number.
    pub value: i64,
    /// The indexes, such as `1,3-5`.
    pub indexes: String,
}

/// The pilots of an array that have ended without starting an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PilotStartFailures {
    /// How often new pilots have been delayed since an index last ran.
    pub backoffs: u32,
    /// How many pilots have failed since then, other than by their host's refusal.
    pub errors: u32,
    /// When pilots may be created again, in Unix milliseconds.
    pub retry_at_ms: i64,
    /// The pilot, the agent and the cause of the latest failure.
    pub message: String,
    /// The agents that new pilots avoid if they can.
    pub agents: Vec<String>,
}

/// Identifies a range of a pilot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PilotRangeRef {
    /// The name of the pilot.
    pub pilot: String,
    /// The serial number of the range.
    pub serial: u32,
}
