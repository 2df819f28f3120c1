//! The parents of a Task or a TaskGroup, as written. `dependency` gives them their meaning.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What must end before an object starts. Each entry is `task/NAME`, `taskgroup/NAME` or `job/NAME`.
/// `NAME` alone is of the object's own kind. `job/NAME_7` and `job/NAME_[1,5-9]` are indexes of an array.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct After {
    /// These must succeed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub success: Vec<String>,
    /// These must fail permanently, or be killed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failure: Vec<String>,
    /// These must end in either way, or be unable to start because of their own parents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub end: Vec<String>,
}
