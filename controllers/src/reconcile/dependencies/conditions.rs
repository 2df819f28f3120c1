//! Computes the conditions of a dependant, one for each parent.

use manifests::condition::{self, Condition};
use manifests::dependency::{Dependency, DependencyState, RequiredEnd};
use manifests::explain::Explanation;
use serde_json::json;

use super::work::{Work, WorkProgress};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileWrite;
use crate::txn;

/// Returns the write that brings a dependant's conditions up to date, if they are not.
pub(super) fn status_write(
    cache: &ObjectCache,
    work: Work<'_>,
    now_ms: u64,
) -> Option<ReconcileWrite> {
    let dependant = work.dependant()?;
    let types: Vec<String> = (dependant.dependencies.iter())
        .map(Dependency::condition_type)
        .collect();
    let mut conditions = dependant.conditions.clone();
    conditions.retain(|it| DependencyState::of(it).is_none() || types.contains(&it.kind));
    for (dependency, kind) in dependant.dependencies.iter().zip(types) {
        let progress = WorkProgress::of(Work::find(cache, &work.parent_key(dependency)));
        let recorded = dependency.recorded(&dependant.conditions);
        if let Some((state, message)) = next_state(dependency, recorded, progress) {
            let is_met = state == DependencyState::Met;
            let wanted = Condition {
                kind,
                status: if is_met { "True" } else { "False" }.to_owned(),
                reason: Some(state.reason().to_owned()),
                message: Some(message),
                last_transition_time: Some(txn::condition_time(now_ms)),
            };
            condition::set(&mut conditions, wanted);
        }
    }
    if conditions == dependant.conditions {
        return None;
    }
    let mut status = json!({ "conditions": conditions });
    match work {
        Work::Task(_) => status["waiting"] = explanation_patch(&conditions),
        Work::Group(group) if group.status.phase.is_none() => status["phase"] = "Pending".into(),
        Work::Group(_) | Work::Job(_) => {}
    }
    let object = work.object_ref();
    let body = json!({ "metadata": txn::preconditions(work.meta()), "status": status });
    let operations = vec![txn::patch_object_status(&object, body)];
    Some(ReconcileWrite { object, operations })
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
        _ if recorded == Some(Met) => return None,
        WorkProgress::Missing if recorded == Some(NeverMet) => return None,
        WorkProgress::Missing if dependency.is_optional => (Met, "does not exist"),
        WorkProgress::Missing => (ParentMissing, "does not exist"),
        WorkProgress::Open => (Waiting, "has not ended"),
        WorkProgress::Incomplete => (ParentIncomplete, "waits for something that does not exist"),
        WorkProgress::Blocked => (NeverMet, "has a dependency that can no longer be met"),
        WorkProgress::Succeeded if required == RequiredEnd::Failure => (NeverMet, "has succeeded"),
        WorkProgress::Succeeded => (Met, "has succeeded"),
        WorkProgress::Failed if required == RequiredEnd::Success => (NeverMet, "has failed"),
        WorkProgress::Failed => (Met, "has failed"),
    };
    let (parent, verb) = (&dependency.parent, verb(required));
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
    let unmet = conditions.iter().filter_map(|one| {
        let (rank, remedy) = match DependencyState::of(one)? {
            DependencyState::Met => return None,
            DependencyState::NeverMet => (0, "that to be run again, or removed from `spec.after`"),
            DependencyState::ParentMissing | DependencyState::ParentIncomplete => (
                1,
                "what is missing to be created, or removed from `spec.after`",
            ),
            DependencyState::Waiting => (2, "its parents to end"),
        };
        Some((rank, one.message.as_deref()?, remedy))
    });
    let worst = unmet.min_by_key(|(rank, ..)| *rank);
    let explanation = worst.map(|(_, message, remedy)| Explanation {
        summary: format!("it {message}"),
        waits_for: Some(remedy.to_owned()),
        ..Explanation::default()
    });
    explanation.map_or(serde_json::Value::Null, |it| txn::explanation_patch(&it))
}
