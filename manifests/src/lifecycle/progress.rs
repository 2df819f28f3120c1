//! The conditions `Reconciling` and `Stalled`, which Helm and kstatus wait on. At most one is
//! present, and only while it is true. An object that has neither is ready.

use super::{TaskState, is_outdated, should_retry};
use crate::condition::Condition;
use crate::kinds::{TaskSpec, TaskStatus};

/// The condition of an object that is waiting or starting.
pub const RECONCILING: &str = "Reconciling";

/// The condition of an object that has failed permanently.
pub const STALLED: &str = "Stalled";

/// The reason of `Reconciling` for a task whose run has ended or must end, and that will run again.
pub const RESTARTING: &str = "Restarting";

/// Returns a true condition without a time, so that it depends only on the object's state.
#[must_use]
pub fn progress_condition(kind: &str, reason: &str) -> Condition {
    Condition {
        kind: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: None,
        last_transition_time: None,
    }
}

/// Whether a task in this state is `Reconciling` whatever its spec is.
#[must_use]
pub fn is_waiting(state: TaskState) -> bool {
    use TaskState::{Pending, Staging, Starting, Unreachable};
    [Pending, Staging, Starting, Unreachable].contains(&state)
}

/// Returns a task's `Reconciling` or `Stalled` condition, if it has either.
#[must_use]
pub fn task_progress(spec: &TaskSpec, status: &TaskStatus) -> Option<Condition> {
    let state = status.state;
    if is_waiting(state) {
        return Some(progress_condition(RECONCILING, state.as_str()));
    }
    // The current time affects only when a retry happens, not whether it does.
    let runs_again = if state.is_terminal() {
        should_retry(spec, status, 0).is_some()
    } else {
        !spec.killed && spec.pilot.is_none() && is_outdated(spec, status)
    };
    if runs_again {
        return Some(progress_condition(RECONCILING, RESTARTING));
    }
    let has_failed =
        state.is_terminal() && ![TaskState::Finished, TaskState::Killed].contains(&state);
    has_failed.then(|| Condition {
        message: status.message.clone(),
        ..progress_condition(STALLED, status.reason.as_deref().unwrap_or(state.as_str()))
    })
}
