//! The settings and the status that a Task has only because it is a pilot of an array
//! (docs/decisions/100-pilots.md).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::run_table::RunTable;

/// What a pilot is to run. A pilot has one attempt. It runs the indexes of its ranges one after another,
/// each at most once, and its time limit applies to each index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PilotSpec {
    /// The name of the array's Job.
    pub job: String,
    /// The uid of that Job.
    pub job_uid: String,
    /// The hash of the Job's template when the pilot was created.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub template_hash: String,
    /// The indexes that the pilot holds, in the order of the ranges' serial numbers. An index leaves its
    /// range once its end is recorded, or once it is certain not to start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<PilotRange>,
    /// The serial number of the newest range that the pilot has been given, or 0.
    #[serde(default)]
    pub last_serial: u32,
    /// The pilot starts no further index of the ranges up to this serial number.
    #[serde(default)]
    pub withdrawn_serial: u32,
    /// The indexes that the pilot must stop or skip, such as `1,3-5`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cancelled: String,
    /// If true, no further range follows, and the pilot exits once it has closed those that it has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ending: bool,
    /// How many of the pilot's rows the array's RunHistory has taken. The agent need not report them again.
    #[serde(default)]
    pub recorded_rows: u32,
}

/// Indexes that a pilot runs in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PilotRange {
    /// Counts the ranges of a pilot, from 1.
    pub serial: u32,
    /// The indexes, such as `1,3-5`.
    pub indexes: String,
    /// The number of earlier runs of each of these indexes.
    #[serde(default)]
    pub run: u32,
}

/// How far a pilot has come. All fields describe the same moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PilotStatus {
    /// The number of the pilot's rows before those in `ended`.
    #[serde(default)]
    pub first_row: u32,
    /// The runs that have ended, in that order. Each is on the agent's disk, with its output.
    #[serde(default)]
    pub ended: RunTable,
    /// The index that runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningIndex>,
    /// No further index starts of the ranges up to this serial number. Each of their indexes that has
    /// started has a row, or is `running`.
    #[serde(default)]
    pub closed_serial: u32,
}

/// The run of an index that has started and not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunningIndex {
    /// The index.
    pub index: i32,
    /// The number of its earlier runs.
    #[serde(default)]
    pub run: u32,
    /// When it started, by the agent's clock.
    pub started_at: MicroTime,
}
