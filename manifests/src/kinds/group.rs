//! `TaskGroup`: tasks that are gang-scheduled, so that all start or none does.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::after::After;
use super::task::TaskSpec;
use crate::condition::Condition;
use crate::task_state::TaskState;

/// Tasks that are gang-scheduled: all start together, or none does.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "TaskGroup",
    plural = "taskgroups",
    singular = "taskgroup",
    shortname = "tg",
    category = "stoa",
    namespaced,
    status = "TaskGroupStatus",
    derive = "PartialEq",
    selectable = ".spec.framework",
    validation = kube::core::Rule::new("self.spec.framework == oldSelf.spec.framework")
        .field_path(".spec.framework")
        .message("framework is immutable; create another group instead"),
    validation = kube::core::Rule::new(
        "has(self.spec.topology) == has(oldSelf.spec.topology) \
         && (!has(self.spec.topology) || self.spec.topology == oldSelf.spec.topology)"
    )
    .field_path(".spec.topology")
    .message("topology is immutable; create another group instead"),
    validation = kube::core::Rule::new(
        "self.spec.placement == oldSelf.spec.placement || !has(oldSelf.status) \
         || !has(oldSelf.status.phase) || oldSelf.status.phase == 'Pending'"
    )
    .field_path(".spec.placement")
    .message("placement is immutable once members have run; create another group instead"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Framework", type_ = "string", json_path = ".spec.framework"),
    printcolumn(name = "Placement", type_ = "string", json_path = ".spec.placement"),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.conditions[?(@.status!='True')].reason"
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.status!='True')].message",
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct TaskGroupSpec {
    /// The Framework that schedules the group.
    #[schemars(length(min = 1))]
    pub framework: String,
    /// Whether the tasks must run on the same agent. Default Spread.
    #[serde(default)]
    pub placement: GroupPlacement,
    /// Keeps the tasks in one rack, zone or other domain. Only the built-in scheduler reads `preferred`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<GroupTopology>,
    /// The Tasks, TaskGroups and Jobs of this namespace that must end before the group's tasks start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<After>,
    /// The group's tasks. Each entry becomes a Task named `<group>-<name>` that the group owns.
    #[schemars(length(min = 1, max = 256))]
    pub tasks: Vec<GroupMember>,
}

/// The attributes in which the agents of a group's tasks agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupTopology {
    /// The group waits until it fits on agents with one value of this attribute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub required: Option<String>,
    /// The group uses agents with one value of this attribute, if it fits on such agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub preferred: Option<String>,
}

/// Where the tasks of a group may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum GroupPlacement {
    /// On any agents.
    #[default]
    Spread,
    /// All on one agent.
    SameAgent,
}

/// One task of a group. Its `framework` defaults to the group's.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupMember {
    /// The task's name, unique within the group.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The task's spec. If `framework` is set, it must equal the group's.
    #[schemars(schema_with = "super::task::member_spec")]
    pub spec: TaskSpec,
}

/// Task spec fields that the group controller and the scheduler set, and that are not taken from a
/// group entry.
pub const SYSTEM_SET_FIELDS: [&str; 8] = [
    "framework",
    "group",
    "agent",
    "reservation",
    "pool",
    "executor",
    "mesos",
    "pod",
];

/// The subresource through which the controllers rewrite a task from its entry, in a transaction. It
/// applies a merge patch after [`clear_member_spec`].
pub const MEMBER_SUBRESOURCE: &str = "member";

/// Removes what a task's spec has from its entry. `killed` stays, because a user may have set it.
#[doc(hidden)]
pub fn clear_member_spec(task: &mut Value) {
    if let Some(Value::Object(spec)) = task.get_mut("spec") {
        spec.retain(|name, _| name == "killed" || SYSTEM_SET_FIELDS.contains(&name.as_str()));
    }
}

impl GroupMember {
    /// Returns the spec fields that are copied from the entry to its task.
    #[must_use]
    pub fn fields(&self) -> Map<String, Value> {
        let Value::Object(mut fields) = json!(self.spec) else {
            return Map::new();
        };
        fields.retain(|name, _| !SYSTEM_SET_FIELDS.contains(&name.as_str()));
        fields
    }

    /// Returns a hash of the entry. Fields with default values are excluded, so that adding fields
    /// in a new release does not change it.
    #[must_use]
    pub fn digest(&self) -> String {
        let defaults = json!(TaskSpec::default());
        let mut fields = self.fields();
        // A migration adds it, and applying the same manifest again removes it. Neither is an edit.
        if fields.get("lifecycle") == Some(&json!({})) {
            fields.remove("lifecycle");
        }
        let fields = fields
            .iter()
            .filter(|(name, value)| defaults[name.as_str()] != **value);
        let text = json!(fields.collect::<BTreeMap<_, _>>()).to_string();
        // FNV-1a is stable across releases, and an accidental collision between two versions of one
        // entry is negligible.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
    }
}

/// The user on whose behalf a controller creates objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Author {
    /// The user's name.
    pub username: String,
    /// The user's groups at the time of the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

/// The observed state of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskGroupStatus {
    /// Pending, Running, Finished or Failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Number of tasks that are placed and have not ended.
    #[serde(default)]
    pub running: i64,
    /// Number of tasks that succeeded.
    #[serde(default)]
    pub finished: i64,
    /// Number of tasks that failed or were deleted before they ended.
    #[serde(default)]
    pub failed: i64,
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The user who last changed the spec. The group's tasks go through admission as if this user
    /// had created them. Only the server sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    /// When the group was submitted, which determines the place of its tasks in the queue. Only the
    /// server sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_at: Option<MicroTime>,
    /// The tasks that have been created, in spec order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub members: Vec<MemberStatus>,
    /// `Created`, `Complete`, `Failed`, for `kubectl wait --for=condition=...`. `Reconciling` and
    /// `Stalled`, for Helm.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// The status of one task of a group. It is kept after the Task is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The entry's name in the spec.
    pub name: String,
    /// Digest of the entry from which the task was last created or updated.
    #[serde(default)]
    pub digest: String,
    /// True if that entry had `killed` set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub killed: bool,
    /// The task's final state. A task that was deleted before it ended counts as Killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub ended: Option<TaskState>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(spec: &Value) -> GroupMember {
        serde_json::from_value(json!({ "name": "a", "spec": spec })).unwrap()
    }

    #[test]
    fn the_digest_reflects_the_entry() {
        let command = json!(["true"]);
        let digest = member(&json!({ "command": command })).digest();
        // A different value would make every existing group look changed.
        assert_eq!(digest, "95efe16aa5dd82b8");
        for (more, same) in [
            (json!({ "framework": "f", "group": "g" }), true),
            (json!({ "priority": 0, "restartPolicy": "Never" }), true),
            (json!({ "priority": 1 }), false),
            (json!({ "env": { "A": "b" } }), false),
            (json!({ "killed": true }), false),
        ] {
            let mut spec = more.clone();
            spec["command"] = command.clone();
            assert_eq!(member(&spec).digest() == digest, same, "{more}");
        }
    }
}
