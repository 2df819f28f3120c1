//! Computes the conditions of a dependant, one for each parent.

use serde_json::json;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::dependency::{Dependency, DependencyState, RequiredEnd};
use stoa_manifests::explain::Explanation;
use stoa_manifests::workload::blocking_cause;

use super::work::{Work, WorkProgress};
use crate::model::{CachedTask, Dependant, NextRunCause};
use crate::reconcile::ReconcileWrite;
use crate::time::UnixMillis;
use crate::txn;

/// Whether the dependant has just been written, and a parent's run from before could decide it.
/// `parents` has the progress for each of its dependencies.
pub(super) fn needs_debounce(dependant: &Dependant, parents: &[WorkProgress]) -> bool {
    let all = dependant.dependencies.iter().zip(parents);
    let mut unrecorded =
        all.filter(|(dependency, _)| dependency.recorded(&dependant.conditions).is_none());
    match dependant.next_run {
        None | Some(NextRunCause::Retry) => false,
        Some(NextRunCause::Change(_)) => unrecorded.next().is_some(),
        // The steps of a new pipeline are not delayed, because no parent has ended yet.
        Some(NextRunCause::Creation) => unrecorded.any(|(dependency, progress)| {
            next_state(dependency, None, *progress).is_some_and(|(state, _)| is_decided(state))
        }),
    }
}

pub(super) const fn is_decided(state: DependencyState) -> bool {
    matches!(state, DependencyState::Met | DependencyState::NeverMet)
}

/// Returns the conditions that the dependant should have. While it `is_delayed`, no end is recorded.
pub(super) fn compute(
    dependant: &Dependant,
    parents: &[WorkProgress],
    is_delayed: bool,
    now: UnixMillis,
) -> Vec<Condition> {
    let mut conditions = dependant.conditions.clone();
    if dependant.next_run.is_none() {
        conditions.retain(|condition| {
            DependencyState::of(condition).is_none_or(|state| state == DependencyState::Met)
        });
        return conditions;
    }
    let types: Vec<String> = (dependant.dependencies.iter())
        .map(Dependency::condition_type)
        .collect();
    conditions.retain(|condition| {
        DependencyState::of(condition).is_none() || types.contains(&condition.kind)
    });
    for ((dependency, progress), kind) in dependant.dependencies.iter().zip(parents).zip(types) {
        let recorded = dependency.recorded(&dependant.conditions);
        let Some((state, message)) = next_state(dependency, recorded, *progress) else {
            continue;
        };
        if is_delayed && is_decided(state) && recorded != Some(state) {
            // Without a condition, the next leader delays it too.
            conditions.retain(|condition| condition.kind != kind);
            continue;
        }
        let is_met = state == DependencyState::Met;
        let wanted = Condition {
            kind,
            status: if is_met { "True" } else { "False" }.to_owned(),
            reason: Some(state.reason().to_owned()),
            message: Some(message),
            last_transition_time: Some(txn::condition_time(now)),
        };
        condition::set(&mut conditions, wanted);
    }
    conditions
}

/// Passes on why the parent is blocked, in the form that [`blocking_cause`] reads.
pub(super) fn add_cause(conditions: &mut [Condition], dependency: &Dependency, cause: &str) {
    let kind = dependency.condition_type();
    let Some(condition) = conditions.iter_mut().find(|other| other.kind == kind) else {
        return;
    };
    if DependencyState::of(condition) == Some(DependencyState::NeverMet)
        && blocking_cause(condition).is_none()
        && let Some(message) = &mut condition.message
    {
        *message = format!("{message}: {cause}");
    }
}

/// Returns the write that gives a dependant these conditions, unless it has them.
pub(super) fn status_write(work: Work<'_>, conditions: &[Condition]) -> Option<ReconcileWrite> {
    // A group without a phase holds up the tasks that were submitted after it.
    let lacks_phase =
        matches!(work, Work::Group(it) if it.status.phase.is_none() && it.awaits_parents());
    if work.dependant()?.conditions == conditions && !lacks_phase {
        return None;
    }
    let mut status = json!({ "conditions": conditions });
    match work {
        Work::Task(_) => status["waiting"] = explanation_patch(conditions),
        Work::Group(_) if lacks_phase => status["phase"] = "Pending".into(),
        Work::Group(_) | Work::Job(_) => {}
    }
    let object = work.object_ref();
    let body = json!({ "metadata": txn::preconditions(work.meta()), "status": status });
    let operations = vec![txn::patch_object_status(&object, body)];
    Some(ReconcileWrite { object, operations })
}

/// Returns the write that explains a task that waits only because its group does, unless it says so.
pub(super) fn member_write(task: &CachedTask) -> Option<ReconcileWrite> {
    let group = &task.group.as_ref()?.name;
    let explanation = Explanation {
        summary: format!("it waits for the parents of taskgroup/{group}"),
        waits_for: Some("those to end as the group's `spec.after` requires".to_owned()),
        ..Explanation::default()
    };
    (task.explanation_hash != Some(explanation.fingerprint())).then(|| {
        let status = json!({ "waiting": txn::explanation_patch(&explanation) });
        ReconcileWrite::status_if_unchanged(task, &status)
    })
}

/// Returns the state of a dependency and its message, or `None` if what is recorded stays.
fn next_state(
    dependency: &Dependency,
    recorded: Option<DependencyState>,
    progress: WorkProgress,
) -> Option<(DependencyState, String)> {
    use DependencyState::{Met, NeverMet, ParentIncomplete, ParentMissing, Waiting};
    let required = dependency.required;
    let (state, phrase) = match progress {
        WorkProgress::Missing if recorded.is_some_and(is_decided) => return None,
        WorkProgress::Missing if dependency.is_optional => (Met, "does not exist"),
        WorkProgress::Missing => (ParentMissing, "does not exist"),
        WorkProgress::Open => (Waiting, "has not ended"),
        WorkProgress::Incomplete => (ParentIncomplete, "waits for something that does not exist"),
        // A step that cleans up must also run if the one before it is skipped.
        WorkProgress::Blocked if required == RequiredEnd::Any => (Met, "can no longer start"),
        WorkProgress::Blocked => (NeverMet, "has a dependency that can no longer be met"),
        WorkProgress::Succeeded if required == RequiredEnd::Failure => (NeverMet, "has succeeded"),
        WorkProgress::Succeeded => (Met, "has succeeded"),
        WorkProgress::Failed if required == RequiredEnd::Success => (NeverMet, "has failed"),
        WorkProgress::Failed => (Met, "has failed"),
    };
    let parent = dependency.label();
    let verb = verb(required);
    let message = match state {
        Met => format!("{parent} {phrase}"),
        Waiting => format!("waits for {parent} to {verb}"),
        ParentMissing | ParentIncomplete | NeverMet => {
            format!("needs {parent} to {verb}, but that {phrase}")
        }
    };
    Some((state, message))
}

const fn verb(required: RequiredEnd) -> &'static str {
    match required {
        RequiredEnd::Success => "succeed",
        RequiredEnd::Failure => "fail",
        RequiredEnd::Any => "end",
    }
}

/// Returns the patch of a Task's `status.waiting`. It names the parent that is the greatest obstacle.
fn explanation_patch(conditions: &[Condition]) -> serde_json::Value {
    let unmet = conditions.iter().filter_map(|condition| {
        let (rank, remedy) = match DependencyState::of(condition)? {
            DependencyState::Met => return None,
            DependencyState::NeverMet => (0, "that to be run again, or removed from `spec.after`"),
            DependencyState::ParentMissing | DependencyState::ParentIncomplete => (
                1,
                "what is missing to be created, or removed from `spec.after`",
            ),
            DependencyState::Waiting => (2, "its parents to end"),
        };
        Some((rank, condition.message.as_deref()?, remedy))
    });
    let worst = unmet.min_by_key(|(rank, ..)| *rank);
    let explanation = worst.map(|(_, message, remedy)| Explanation {
        summary: format!("it {message}"),
        waits_for: Some(remedy.to_owned()),
        ..Explanation::default()
    });
    explanation.map_or(serde_json::Value::Null, |explanation| {
        txn::explanation_patch(&explanation)
    })
}
