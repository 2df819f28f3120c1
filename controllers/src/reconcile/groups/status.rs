//! The status of a group: its phase, and the conditions `Created`, `Complete` and `Failed`.
//!
//! | members | phase | `Complete` | `Failed` |
//! |---|---|---|---|
//! | some pending or running, none placed yet | Pending | | |
//! | some pending or running | Running | | |
//! | all succeeded | Finished | True | |
//! | all terminated, not all succeeded | Failed | False | True |
//!
//! A group is also `Stalled` once a member has failed permanently, and otherwise `Reconciling` while
//! a member waits for an agent. Both change together with the member counts, so they add no write.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use serde_json::json;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::dependency::DependencyState;
use stoa_manifests::kinds::TaskGroupStatus;
use stoa_manifests::lifecycle::{
    RECONCILING, STALLED, TaskState, progress_condition, terminal_conditions,
};

use super::members::{MemberAction, MemberDiff, MemberPhase};
use super::writes::record;
use crate::effect::EventRecord;
use crate::model::{CachedGroup, CachedTask};
use crate::reconcile::ReconcileWrite;
use crate::time::UnixMillis;
use crate::txn;

/// The condition that says whether the tasks match the spec.
pub(super) const CREATED: &str = "Created";

/// Maximum members named in one message.
const NAMED_MAX: usize = 3;

/// Computes the current status. `rejection` is the server's message if it rejected the members.
pub(super) fn compute(
    group: &CachedGroup,
    members: &[MemberDiff<'_>],
    rejection: Option<&str>,
    now: UnixMillis,
) -> TaskGroupStatus {
    let phases: Vec<MemberPhase> = members.iter().map(|member| member.phase).collect();
    let count = |which: fn(&MemberPhase) -> bool| {
        let count = phases
            .iter()
            .filter(|member_phase| which(member_phase))
            .count();
        i64::try_from(count).unwrap_or(i64::MAX)
    };
    let phase = phase(&phases, group.has_started());
    let now = txn::condition_time(now);
    let mut conditions = group.status.conditions.clone();
    let created = created_condition(group, members, rejection);
    condition::set(&mut conditions, created.into_condition(&now));
    set_terminal_conditions(&mut conditions, phase, members, &now);
    conditions.extend(progress(phase, members));
    TaskGroupStatus {
        phase: Some(phase.to_owned()),
        running: count(|member_phase| *member_phase == MemberPhase::Running),
        finished: count(|member_phase| *member_phase == FINISHED),
        failed: count(|member_phase| {
            matches!(member_phase, MemberPhase::Ended(_)) && *member_phase != FINISHED
        }),
        observed_generation: group.generation,
        author: group.status.author.clone(),
        queued_at: group.status.queued_at.clone(),
        members: members.iter().filter_map(record).collect(),
        conditions,
    }
}

const FINISHED: MemberPhase = MemberPhase::Ended(TaskState::Finished);

/// Returns the group's phase given its members' phases. `started` says whether a member was ever
/// placed.
pub(super) fn phase(phases: &[MemberPhase], started: bool) -> &'static str {
    let open = |member_phase: &MemberPhase| {
        matches!(member_phase, MemberPhase::Pending | MemberPhase::Running)
    };
    let placed = |member_phase: &MemberPhase| match member_phase {
        MemberPhase::Running => true,
        // A killed task may never have been placed.
        MemberPhase::Ended(state) => *state != TaskState::Killed,
        MemberPhase::Absent | MemberPhase::Pending => false,
    };
    let started = started || phases.iter().any(placed);
    if phases.iter().any(open) {
        if started { "Running" } else { "Pending" }
    } else if phases.iter().all(|member_phase| *member_phase == FINISHED) {
        "Finished"
    } else if !started
        && phases
            .iter()
            .all(|member_phase| *member_phase == MemberPhase::Absent)
    {
        "Pending"
    } else {
        "Failed"
    }
}

/// Sets `Complete` and `Failed` if the group has terminated, and removes all other conditions
/// except `Created` and those of its dependencies.
fn set_terminal_conditions(
    conditions: &mut Vec<Condition>,
    phase: &str,
    members: &[MemberDiff<'_>],
    now: &Time,
) {
    let terminal = match phase {
        "Finished" => terminal_conditions(TaskState::Finished, Some("Finished"), None, Some(now)),
        "Failed" => {
            let why = format_list(members.iter().filter_map(describe_unfinished).collect());
            terminal_conditions(
                TaskState::Failed,
                Some("MembersFailed"),
                Some(&why),
                Some(now),
            )
        }
        _open => Vec::new(),
    };
    conditions.retain(|known| {
        known.kind == CREATED
            || DependencyState::of(known).is_some()
            || terminal
                .iter()
                .any(|condition| condition.kind == known.kind)
    });
    for condition in terminal {
        condition::set(conditions, condition);
    }
}

/// Returns the group's `Stalled` or `Reconciling` condition, if it has either.
fn progress(phase: &str, members: &[MemberDiff<'_>]) -> Option<Condition> {
    let has_failed = |member: &&MemberDiff<'_>| {
        let is_killed = member.phase == MemberPhase::Ended(TaskState::Killed);
        matches!(member.phase, MemberPhase::Ended(_)) && member.phase != FINISHED && !is_killed
    };
    let failed: Vec<_> = members
        .iter()
        .filter(has_failed)
        .filter_map(describe_unfinished)
        .collect();
    if phase == "Failed" || !failed.is_empty() {
        return Some(Condition {
            message: (!failed.is_empty()).then(|| format_list(failed)),
            ..progress_condition(STALLED, "MembersFailed")
        });
    }
    let waits = |member: &MemberDiff<'_>| {
        matches!(member.phase, MemberPhase::Absent | MemberPhase::Pending)
    };
    members
        .iter()
        .any(waits)
        .then(|| progress_condition(RECONCILING, "Pending"))
}

fn describe_unfinished(member: &MemberDiff<'_>) -> Option<String> {
    let name = &member.key.name;
    match member.phase {
        FINISHED => None,
        MemberPhase::Ended(state) => Some(format!("task {name} ended as {state}")),
        MemberPhase::Absent | MemberPhase::Pending | MemberPhase::Running => {
            Some(format!("task {name} was not created"))
        }
    }
}

/// Formats a list as `a, b, c and 2 more`.
fn format_list(texts: Vec<String>) -> String {
    let more = texts.len().saturating_sub(NAMED_MAX);
    let named = texts.into_iter().take(NAMED_MAX).collect::<Vec<_>>();
    let named = named.join(", ");
    if more == 0 {
        named
    } else {
        format!("{named} and {more} more")
    }
}

/// The value of the `Created` condition.
struct CreatedCondition {
    /// The condition's status. It is `Unknown` if there is a problem that will resolve without user
    /// action.
    status: &'static str,
    reason: &'static str,
    message: Option<String>,
}

impl CreatedCondition {
    fn into_condition(self, now: &Time) -> Condition {
        Condition {
            kind: CREATED.to_owned(),
            status: self.status.to_owned(),
            reason: Some(self.reason.to_owned()),
            message: self.message,
            last_transition_time: Some(now.clone()),
        }
    }
}

fn created_condition(
    group: &CachedGroup,
    members: &[MemberDiff<'_>],
    rejection: Option<&str>,
) -> CreatedCondition {
    let mut taken = Vec::new();
    let mut leaving = Vec::new();
    for member in members {
        let name = &member.key.name;
        match &member.action {
            MemberAction::AwaitName(task) if is_being_removed(group, task) => {
                leaving.push(name.to_string())
            }
            MemberAction::AwaitName(_) => taken.push((&*member.entry.name, name.to_string())),
            MemberAction::Nothing | MemberAction::Create | MemberAction::Update(_) => {}
        }
    }
    let (status, reason, message) = if !taken.is_empty() {
        let text = match &taken[..] {
            [(member, task)] => format!(
                "task {task} exists and does not belong to this group: rename member {member}, or \
                 delete that task"
            ),
            _several => format!(
                "tasks exist that do not belong to this group: rename its members, or delete {}",
                format_list(taken.into_iter().map(|(_, task)| task).collect())
            ),
        };
        ("False", "NameTaken", text)
    } else if let Some(rejection) = rejection {
        let text = format!("the server rejected the group's tasks: {rejection}");
        ("False", "Refused", text)
    } else if !leaving.is_empty() {
        let text = format!(
            "earlier tasks are still being deleted: {}",
            format_list(leaving)
        );
        ("Unknown", "NameInUse", text)
    } else {
        return CreatedCondition {
            status: "True",
            reason: "MembersCreated",
            message: None,
        };
    };
    CreatedCondition {
        status,
        reason,
        message: Some(message),
    }
}

/// Whether the task will go away by itself: it is being deleted, or belongs to an earlier group of
/// this name.
fn is_being_removed(group: &CachedGroup, task: &CachedTask) -> bool {
    let earlier =
        |owner: &OwnerReference| owner.kind == "TaskGroup" && owner.name == *group.key.name;
    task.meta.deleting || task.meta.owners.iter().any(earlier)
}

/// Returns a warning Event if the member tasks cannot be created, unless the group's status already
/// gives the same reason.
pub(super) fn failure_event(group: &CachedGroup, status: &TaskGroupStatus) -> Option<EventRecord> {
    let of = |status: &TaskGroupStatus| {
        let mut conditions = status.conditions.iter();
        conditions
            .find(|condition| condition.kind == CREATED)
            .cloned()
    };
    let now = of(status).filter(|created| created.status == "False")?;
    let before = of(&group.status);
    if before.is_some_and(|before| before.message == now.message) {
        return None;
    }
    Some(EventRecord {
        kind: "TaskGroup",
        namespace: group.key.namespace.to_string(),
        name: group.key.name.to_string(),
        uid: group.meta.uid.clone(),
        framework: None,
        warning: true,
        reason: "MembersNotCreated",
        message: now.message.unwrap_or_default(),
    })
}

pub(super) fn write(group: &CachedGroup, status: &TaskGroupStatus) -> ReconcileWrite {
    // A merge patch keeps omitted fields, so send empty lists explicitly.
    let status = json!({
        "phase": status.phase,
        "running": status.running,
        "finished": status.finished,
        "failed": status.failed,
        "observedGeneration": status.observed_generation,
        "members": status.members,
        "conditions": status.conditions,
    });
    match group.dependant {
        // Others write the conditions about its parents, and a stale copy must not replace those.
        Some(_) => ReconcileWrite::status_if_unchanged(group, &status),
        None => ReconcileWrite::status(group, &status),
    }
}
