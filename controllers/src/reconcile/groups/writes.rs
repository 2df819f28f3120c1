//! Builds the writes that make a group's tasks match its spec.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::kinds::PodGang;
use stoa_manifests::kinds::group::MEMBER_SUBRESOURCE;
use stoa_manifests::kinds::{API_VERSION, MemberStatus};

use super::members::{MemberAction, MemberDiff, MemberPhase};
use crate::model::{CachedGroup, CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::txn;

/// One transaction that makes all tasks of a group match its spec.
#[derive(Debug, Default)]
pub(super) struct GroupWritePlan {
    pub(super) operations: Vec<TransactionOperation>,
    /// The tasks that the transaction writes, each with the lowest resourceVersion that it can have
    /// afterwards.
    pub(super) awaited: Vec<(ObjectKey, u64)>,
}

/// Builds the transaction that makes the group's tasks match its spec. It is empty if there is
/// nothing to do. No member is created while another task occupies any member's name, because a
/// group starts as a whole.
pub(super) fn plan(
    cache: &ObjectCache,
    group: &CachedGroup,
    members: &[MemberDiff<'_>],
) -> GroupWritePlan {
    let mut plan = GroupWritePlan::default();
    for task in cache.members_of(&group.key) {
        let named = members.iter().any(|member| member.key == task.key);
        if !named && !task.meta.deleting {
            let uid = &task.meta.uid;
            plan.add(task, txn::delete("tasks", &task.key, uid, None));
        }
    }
    let taken = |member: &MemberDiff<'_>| matches!(member.action, MemberAction::AwaitName(_));
    let names_free = !members.iter().any(taken);
    for member in members {
        match &member.action {
            MemberAction::Create if names_free => {
                plan.operations.push(create_task(group, member));
                plan.awaited.push((member.key.clone(), 0));
            }
            MemberAction::Update(task) => plan.add(task, update_task(task, member)),
            MemberAction::Create | MemberAction::Nothing | MemberAction::AwaitName(_) => {}
        }
    }
    if !plan.operations.is_empty() {
        plan.operations
            .insert(0, record_members(group, members, names_free));
    }
    plan
}

impl GroupWritePlan {
    /// Adds an operation that writes an existing task, and records that the task's resourceVersion
    /// will increase.
    fn add(&mut self, task: &CachedTask, operation: TransactionOperation) {
        self.operations.push(operation);
        self.awaited.push((task.key.clone(), task.meta.version + 1));
    }
}

/// Returns the patch that records in `status.members` which spec entry each task comes from. The
/// patch is part of the transaction that writes the tasks, and fails if the group has changed.
fn record_members(
    group: &CachedGroup,
    members: &[MemberDiff<'_>],
    names_free: bool,
) -> TransactionOperation {
    let records = members.iter().filter_map(|member| match member.action {
        MemberAction::Create if names_free => Some(new_record(member)),
        MemberAction::Update(_) => Some(new_record(member)),
        MemberAction::Create | MemberAction::Nothing | MemberAction::AwaitName(_) => record(member),
    });
    let status = json!({ "members": records.collect::<Vec<_>>() });
    let body = json!({ "metadata": txn::preconditions(&group.meta), "status": status });
    txn::patch_status("taskgroups", &group.key, body)
}

fn new_record(member: &MemberDiff<'_>) -> MemberStatus {
    MemberStatus {
        name: member.entry.name.clone(),
        digest: member.digest.clone(),
        killed: member.entry.spec.killed,
        ended: None,
    }
}

/// Returns a member's status record, or `None` if it was never created.
pub(super) fn record(member: &MemberDiff<'_>) -> Option<MemberStatus> {
    let ended = match member.phase {
        MemberPhase::Ended(state) => Some(state),
        MemberPhase::Absent | MemberPhase::Pending | MemberPhase::Running => None,
    };
    // An entry that was removed and added back has lost its record, and may still have its task. That
    // task becomes the member again, unless it merely occupies the name.
    let is_own =
        member.phase != MemberPhase::Absent && !matches!(member.action, MemberAction::AwaitName(_));
    let unrecorded = is_own.then(|| new_record(member));
    let known = member.record.cloned().or(unrecorded)?;
    Some(MemberStatus { ended, ..known })
}

fn create_task(group: &CachedGroup, member: &MemberDiff<'_>) -> TransactionOperation {
    let mut spec = member.entry.fields();
    spec.insert("framework".to_owned(), json!(group.spec.framework));
    spec.insert("group".to_owned(), json!(&*group.key.name));
    let key = &member.key;
    let mut body = json!({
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
    let topology = group.spec.topology.clone().unwrap_or_default();
    for (annotation, attribute) in [
        (PodGang::REQUIRED_TOPOLOGY_ANNOTATION, topology.required),
        (PodGang::PREFERRED_TOPOLOGY_ANNOTATION, topology.preferred),
    ] {
        if let Some(attribute) = attribute {
            body["metadata"]["annotations"][annotation] = attribute.into();
        }
    }
    txn::create("tasks", key, body)
}

/// Returns the operation that makes a member's task match its current entry in the group's spec.
fn update_task(task: &CachedTask, member: &MemberDiff<'_>) -> TransactionOperation {
    let mut spec = member.entry.fields();
    // If a user killed the task, leave it killed, unless the `killed` field of the member's entry
    // in the group's spec changed.
    let now = member.entry.spec.killed;
    let before = member.record;
    if before.is_some_and(|before| before.killed == now) {
        spec.remove("killed");
    } else {
        spec.insert("killed".to_owned(), json!(now));
    }
    let body = json!({ "metadata": txn::task_preconditions(task), "spec": spec });
    TransactionOperation {
        subresource: Some(MEMBER_SUBRESOURCE.to_owned()),
        ..txn::patch("tasks", &task.key, body)
    }
}
