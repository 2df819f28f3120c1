//! Status conditions, compatible with `kubectl wait --for=condition=X`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One aspect of an object's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The type of the condition, e.g. `Ready`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// A CamelCase reason for the status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable explanation of the status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When `status` last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transition_time: Option<Time>,
}

/// Sets a condition in place, keeping its transition time unless the status changes.
/// Returns true when anything changed.
#[doc(hidden)]
pub fn set(conditions: &mut Vec<Condition>, mut wanted: Condition) -> bool {
    let Some(present) = conditions.iter_mut().find(|c| c.kind == wanted.kind) else {
        conditions.push(wanted);
        return true;
    };
    if present.status == wanted.status {
        wanted
            .last_transition_time
            .clone_from(&present.last_transition_time);
    }
    let changed = *present != wanted;
    *present = wanted;
    changed
}
