//! `ArrayProgress`: what the controller of an array stores in the head of its RunHistory.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the controller of an array must remember besides the Job's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArrayProgress {
    /// The mean duration of recent runs, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_duration_us: Option<u64>,
}
