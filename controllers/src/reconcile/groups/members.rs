//! `MemberDiff`: compares one entry of a group's spec with its task and its status record.

use std::sync::Arc;

use stoa_manifests::kinds::{GroupMember, MemberStatus};
use stoa_manifests::lifecycle::TaskState;

use super::expectations::GroupExpectations;
use super::status::CREATED;
use crate::model::{CachedGroup, CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;

/// One entry of a group's spec, its current state and the action it needs.
#[derive(Debug)]
pub(super) struct MemberDiff<'a> {
    pub(super) entry: &'a GroupMember,
    /// Namespace and name of the member's task.
    pub(super) key: ObjectKey,
    /// Digest of the member's current entry in the group's `spec.tasks`.
    pub(super) digest: String,
    /// The member's record in `status.members`, written when its task was last created or updated.
    /// `None` if the task was never created.
    pub(super) record: Option<&'a MemberStatus>,
    pub(super) phase: MemberPhase,
    pub(super) action: MemberAction,
}

/// The lifecycle phase of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberPhase {
    /// The member has no task, and no task has run for its current entry in the group's spec.
    Absent,
    /// Waiting for placement or for its next run.
    Pending,
    /// Holds resources on an agent.
    Running,
    /// Terminated permanently. A task that was deleted before it terminated counts as Killed.
    Ended(TaskState),
}

/// The action that makes a member's task match its entry in the group's spec.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum MemberAction {
    Nothing,
    /// Create the task.
    Create,
    /// Wait until the member's task name is free. The given task has that name, and either does not
    /// belong to the group or is being deleted.
    AwaitName(Arc<CachedTask>),
    /// Update this task.
    Update(Arc<CachedTask>),
}

/// Returns a diff for every entry of the group's spec, in order.
pub(super) fn diff_all<'a>(
    cache: &ObjectCache,
    group: &'a CachedGroup,
    expectations: &GroupExpectations,
) -> Vec<MemberDiff<'a>> {
    let entries = group.spec.tasks.iter();
    entries
        .map(|entry| diff_member(cache, group, expectations, entry))
        .collect()
}

fn diff_member<'a>(
    cache: &ObjectCache,
    group: &'a CachedGroup,
    expectations: &GroupExpectations,
    entry: &'a GroupMember,
) -> MemberDiff<'a> {
    let name = format!("{}-{}", group.key.name, entry.name);
    let mut records = group.status.members.iter();
    let record = records.find(|record| record.name == entry.name);
    let digest = match record {
        Some(record) if is_up_to_date(group) => record.digest.clone(),
        Some(_) | None => entry.digest(),
    };
    let mut member = MemberDiff {
        entry,
        key: group.key.sibling(&name),
        digest,
        record,
        phase: MemberPhase::Absent,
        action: MemberAction::Nothing,
    };
    let task = cache.tasks.get(&member.key);
    let own = task.filter(|task| task.meta.is_owned_by(&group.meta.uid));
    let changed = member
        .record
        .is_some_and(|record| record.digest != member.digest);
    if let Some(own) = own {
        member.phase = member_phase(own);
        let own = Arc::clone(own);
        // If a member is added back to the spec while its previous task is still terminating, it
        // needs a new task.
        let returns = member.record.is_none() && !group.status.members.is_empty();
        let changed = changed || returns && own.meta.deleting;
        member.action = match (changed, own.meta.deleting) {
            (false, _) => MemberAction::Nothing,
            (true, false) => MemberAction::Update(own),
            // A new task is created once this one is gone.
            (true, true) => MemberAction::AwaitName(own),
        };
    } else if !changed && let Some(end) = deleted_member_state(expectations, &member) {
        member.phase = MemberPhase::Ended(end);
    } else {
        member.action = task.map_or(MemberAction::Create, |other| {
            MemberAction::AwaitName(Arc::clone(other))
        });
    }
    member
}

/// Whether the member tasks already match the current generation of the group's spec. If so, the
/// digests of the spec entries need not be recomputed. Computing them is most of the work for a
/// large group.
fn is_up_to_date(group: &CachedGroup) -> bool {
    let status = &group.status;
    let mut conditions = status.conditions.iter();
    let created = conditions.find(|condition| condition.kind == CREATED);
    group.generation.is_some()
        && group.generation == status.observed_generation
        && created.is_some_and(|created| created.status == "True")
}

/// Returns the final state of a deleted member, or `None` if it was never created.
fn deleted_member_state(
    expectations: &GroupExpectations,
    member: &MemberDiff<'_>,
) -> Option<TaskState> {
    let record = member.record?;
    let end = expectations.final_state(&member.key).or(record.ended);
    Some(end.unwrap_or(TaskState::Killed))
}

fn member_phase(task: &CachedTask) -> MemberPhase {
    if let Some(state) = task.final_state() {
        MemberPhase::Ended(state)
    } else if task.state.is_active() || task.state == TaskState::Unknown {
        MemberPhase::Running
    } else {
        MemberPhase::Pending
    }
}
