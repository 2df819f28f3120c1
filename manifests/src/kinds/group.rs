//! `TaskGroup`: tasks that start together, all or nothing.

use std::collections::BTreeMap;

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::task::TaskSpec;
use crate::condition::Condition;
use crate::lifecycle::TaskState;

/// Tasks that start together, all or nothing.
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
        .message("framework is immutable; create another group instead"),
    validation = kube::core::Rule::new(
        "self.spec.placement == oldSelf.spec.placement || !has(oldSelf.status) \
         || !has(oldSelf.status.phase) || oldSelf.status.phase == 'Pending'"
    )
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
    /// Together on one agent, or anywhere. Default Spread.
    #[serde(default)]
    pub placement: GroupPlacement,
    /// The members; each becomes the Task `<group>-<name>` owned by the group.
    #[schemars(length(min = 1, max = 256))]
    pub tasks: Vec<GroupMember>,
}

/// Where the members of a group may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum GroupPlacement {
    /// On any agents.
    #[default]
    Spread,
    /// All on one agent.
    SameAgent,
}

/// One member of a group. Its `framework` may be left out: the group's holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupMember {
    /// Unique within the group.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// What to run. `framework` must equal the group's.
    #[schemars(schema_with = "super::task::member_spec")]
    pub spec: TaskSpec,
}

/// Fields of a member's spec that are not the entry's to say: the group and the scheduler write them.
pub const NOT_OF_ENTRY: [&str; 7] = [
    "framework",
    "group",
    "agent",
    "reservation",
    "pool",
    "executor",
    "mesos",
];

impl GroupMember {
    /// What the entry asks for. Its task has these fields too.
    #[must_use]
    pub fn fields(&self) -> Map<String, Value> {
        let Value::Object(mut fields) = json!(self.spec) else {
            return Map::new();
        };
        fields.retain(|name, _| !NOT_OF_ENTRY.contains(&name.as_str()));
        fields
    }

    /// Changes when the entry does. Fields that have their defaults do not count, so that a release with
    /// more fields takes no entry for changed.
    #[must_use]
    pub fn digest(&self) -> String {
        let usual = json!(TaskSpec::default());
        let fields = self.fields();
        let fields = fields
            .iter()
            .filter(|(name, value)| usual[name.as_str()] != **value);
        let text = json!(fields.collect::<BTreeMap<_, _>>()).to_string();
        // FNV-1a: the same in every release, and two entries of one name do not collide by chance.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
    }
}

/// The user for whom a controller creates objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Author {
    /// The user's name.
    pub username: String,
    /// The user's groups at the time of the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

/// What the cluster knows of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskGroupStatus {
    /// Pending, Running, Finished or Failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Members placed and not ended.
    #[serde(default)]
    pub running: i64,
    /// Members that ended well.
    #[serde(default)]
    pub finished: i64,
    /// Members that ended badly, or were deleted before their end.
    #[serde(default)]
    pub failed: i64,
    /// `metadata.generation` of the spec that the rest of the status is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Who last changed the spec. Members pass admission as this user's own tasks would. Only the server sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    /// The members that were made, in the order of the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub members: Vec<MemberStatus>,
    /// `Created`, `Complete`, `Failed`, for `kubectl wait --for=condition=...`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// What became of one member. It is kept when the member's task is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// Its name in the spec.
    pub name: String,
    /// Digest of the entry that its task was last made from.
    #[serde(default)]
    pub digest: String,
    /// True when that entry asked for the task to be stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub killed: bool,
    /// The state in which its task ended for good. One that was deleted before counts as Killed.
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
    fn a_digest_tells_what_the_entry_asks_for() {
        let command = json!(["true"]);
        let digest = member(&json!({ "command": command })).digest();
        // Another one would be taken for a change of every group there is.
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
