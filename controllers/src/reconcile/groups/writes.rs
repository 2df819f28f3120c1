//! What is written so that a group's tasks are as its spec says.

use manifests::bundle::Operation;
use manifests::kinds::{API_VERSION, MemberStatus};
use serde_json::{Value, json};

use super::members::{Life, Member, Need};
use crate::model::{Group, Key, Task};
use crate::ops;
use crate::world::World;

/// Maps in a task's spec. A merge patch keeps the keys that it does not name, so they are emptied before
/// the entry's are written.
pub(super) const EMPTIED: [&str; 12] = [
    "affinity",
    "env",
    "resources",
    "limits",
    "retry",
    "killPolicy",
    "unreachable",
    "securityContext",
    "startupProbe",
    "readinessProbe",
    "livenessProbe",
    "lifecycle",
];

/// Fields that may be absent, and are written as a whole.
pub(super) const ABSENT: [&str; 24] = [
    "bid",
    "expectedDuration",
    "revocable",
    "tolerations",
    "topologySpreadConstraints",
    "command",
    "constraints",
    "uris",
    "image",
    "imagePullPolicy",
    "imagePullSecrets",
    "args",
    "workingDir",
    "user",
    "hostUsers",
    "namespaceUser",
    "network",
    "ports",
    "volumes",
    "volumeMounts",
    "envFrom",
    "maxRunTime",
    "initContainers",
    "containers",
];

/// One transaction that brings all tasks of a group to what its spec says.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) operations: Vec<Operation>,
    /// The tasks it writes, and the least version at which each is seen again.
    pub(super) awaited: Vec<(Key, u64)>,
}

/// The plan; empty if there is nothing to do. As long as one name is taken, no member is made: a
/// group starts as a whole.
pub(super) fn plan(world: &World, group: &Group, members: &[Member<'_>]) -> Plan {
    let mut plan = Plan::default();
    for task in world.members_of(&group.key) {
        let named = members.iter().any(|member| member.key == task.key);
        if !named && !task.meta.deleting {
            let uid = &task.meta.uid;
            plan.add(task, [ops::delete("tasks", &task.key, uid, None)]);
        }
    }
    let taken = |member: &Member<'_>| matches!(member.need, Need::Name(_));
    let whole = !members.iter().any(taken);
    for member in members {
        match &member.need {
            Need::Make if whole => {
                plan.operations.push(make(group, member));
                plan.awaited.push((member.key.clone(), 0));
            }
            Need::Follow(task) => plan.add(task, follow(task, member)),
            Need::Make | Need::Nothing | Need::Name(_) => {}
        }
    }
    if !plan.operations.is_empty() {
        plan.operations.insert(0, note(group, members, whole));
    }
    plan
}

impl Plan {
    /// Writes about a task that is there: each gives it a higher version.
    fn add(&mut self, task: &Task, operations: impl IntoIterator<Item = Operation>) {
        self.operations.extend(operations);
        self.awaited.push((task.key.clone(), task.meta.version + 1));
    }
}

/// Notes which entries the tasks are made from, in the same transaction, unless the group has changed.
fn note(group: &Group, members: &[Member<'_>], whole: bool) -> Operation {
    let records = members.iter().filter_map(|member| match member.need {
        Need::Make if whole => Some(afresh(member)),
        Need::Follow(_) => Some(afresh(member)),
        Need::Make | Need::Nothing | Need::Name(_) => record(member),
    });
    let status = json!({ "members": records.collect::<Vec<_>>() });
    let body = json!({ "metadata": ops::unchanged(&group.meta), "status": status });
    ops::patch_status("taskgroups", &group.key, body)
}

fn afresh(member: &Member<'_>) -> MemberStatus {
    MemberStatus {
        name: member.entry.name.clone(),
        digest: member.digest.clone(),
        killed: member.entry.spec.killed,
        ended: None,
    }
}

/// What the status says of a member; nothing of one that was never made.
pub(super) fn record(member: &Member<'_>) -> Option<MemberStatus> {
    let ended = match member.life {
        Life::Ended(state) => Some(state),
        Life::Absent | Life::Waits | Life::Runs => None,
    };
    // A task without a record was made by an earlier release, from the entry as it is, unless it is only
    // in the way of another.
    let is_own = member.life != Life::Absent && !matches!(member.need, Need::Name(_));
    let unnoted = is_own.then(|| afresh(member));
    let known = member.record.cloned().or(unnoted)?;
    Some(MemberStatus { ended, ..known })
}

fn make(group: &Group, member: &Member<'_>) -> Operation {
    let mut spec = member.entry.fields();
    spec.insert("framework".to_owned(), json!(group.spec.framework));
    spec.insert("group".to_owned(), json!(&*group.key.name));
    let key = &member.key;
    let body = json!({
        "apiVersion": API_VERSION,
        "kind": "Task",
        "metadata": {
            "namespace": &*key.namespace,
            "name": &*key.name,
            "labels": { "stoa.dev/group": &*group.key.name },
            "ownerReferences": [{
                "apiVersion": API_VERSION,
                "kind": "TaskGroup",
                "name": &*group.key.name,
                "uid": group.meta.uid,
                "controller": true,
                "blockOwnerDeletion": true,
            }],
        },
        "spec": spec,
    });
    ops::create("tasks", key, body)
}

/// Gives a task what its entry asks for now.
fn follow(task: &Task, member: &Member<'_>) -> [Operation; 2] {
    let emptied: Value = EMPTIED.iter().map(|name| (*name, Value::Null)).collect();
    let mut spec = member.entry.fields();
    for field in ABSENT {
        spec.entry(field).or_insert(Value::Null);
    }
    // It is not emptied first: without it, the ports that the task has meanwhile would mean something else.
    if let Some(Value::Object(network)) = spec.get_mut("network") {
        for field in ["mode", "hostname"] {
            network.entry(field).or_insert(Value::Null);
        }
    }
    // A person may have killed this one. That stands unless the entry has changed in this very point.
    let (now, before) = (member.entry.spec.killed, member.record);
    if before.is_some_and(|before| before.killed == now) {
        spec.remove("killed");
    } else {
        spec.insert("killed".to_owned(), json!(now));
    }
    let first = json!({ "metadata": ops::guarded(task), "spec": emptied });
    let second = json!({ "metadata": { "uid": task.meta.uid }, "spec": spec });
    [first, second].map(|body| ops::patch("tasks", &task.key, body))
}
