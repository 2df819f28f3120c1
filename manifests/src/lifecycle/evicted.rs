//! Eviction: stopping a healthy run because its resources are needed or its agent is being drained.
//!
//! The controllers set `status.eviction`, and the agent stops the run that it names. `spec.killed` is
//! left to users, and is final whether it is set before or after the eviction.

use super::{KILL_REQUESTED, TaskState};
use crate::kinds::{TaskSpec, TaskStatus};

/// Returns true if the current or last run is being evicted or was evicted.
#[must_use]
pub fn is_evicted(status: &TaskStatus) -> bool {
    let eviction = status.eviction.as_ref();
    eviction.is_some_and(|eviction| eviction.attempt == status.attempt)
}

/// Returns true if the run ended because of an eviction, and not on its own or on a user's request.
pub(super) fn ended_by_eviction(status: &TaskStatus) -> bool {
    let by_user = status.reason.as_deref() == Some(KILL_REQUESTED);
    status.state == TaskState::Killed && is_evicted(status) && !by_user
}

/// Returns true if an evicted task runs again. A run that never started is safe to start elsewhere
/// regardless of the restart policy.
pub(super) fn restarts_after_eviction(spec: &TaskSpec, status: &TaskStatus) -> bool {
    status.started_at.is_none() || spec.restarts_when_interrupted()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kinds::Eviction;
    use crate::lifecycle::{is_outdated, process_at_bind, retry_count_start, should_retry};

    fn read(spec: &Value, status: &Value) -> (TaskSpec, TaskStatus) {
        let mut all = json!({ "framework": "f", "command": ["true"] });
        let fields = spec.as_object().unwrap().clone();
        all.as_object_mut().unwrap().extend(fields);
        let mut status: TaskStatus = serde_json::from_value(status.clone()).unwrap();
        let spec: TaskSpec = serde_json::from_value(all).unwrap();
        let mut process = process_at_bind(&spec, &status);
        process.since = 1;
        status.process = Some(process);
        status.eviction = Some(Eviction {
            attempt: status.attempt,
            ..Eviction::default()
        });
        (spec, status)
    }

    #[test]
    fn evicted_run_is_outdated_until_it_ends() {
        for (state, outdated) in [
            ("Staging", true),
            ("Running", true),
            ("Unreachable", true),
            ("Killed", false),
            ("Pending", false),
        ] {
            let (spec, status) = read(&json!({}), &json!({ "state": state }));
            assert_eq!(is_outdated(&spec, &status), outdated, "{state}");
        }
    }

    #[test]
    fn an_eviction_concerns_only_its_own_run() {
        let (spec, mut status) = read(&json!({}), &json!({ "state": "Running" }));
        status.attempt += 1;
        assert!(!is_evicted(&status) && !is_outdated(&spec, &status));
    }

    #[test]
    fn an_evicted_task_runs_again_once_it_is_changed() {
        let (mut spec, status) = read(
            &json!({}),
            &json!({"state": "Killed", "reason": "SpecChanged", "startedAt": "2026-01-01T00:00:00.000000Z"}),
        );
        assert_eq!(should_retry(&spec, &status, 7), None);
        spec.command.push("more".to_owned());
        assert_eq!(should_retry(&spec, &status, 7), Some(7));
    }

    #[test]
    fn a_script_with_requeue_restarts_after_an_eviction() {
        for (requeue, restarts) in [(None, false), (Some(false), false), (Some(true), true)] {
            let (spec, status) = read(
                &json!({"submission": {"script": {"text": "a", "requeue": requeue}}}),
                &json!({"state": "Killed", "reason": "SpecChanged", "startedAt": "2026-01-01T00:00:00.000000Z"}),
            );
            assert_eq!(should_retry(&spec, &status, 0).is_some(), restarts);
        }
    }

    #[test]
    fn evicted_task_restarts_unless_run_once_or_killed() {
        let begun = "2026-01-01T00:00:00.000000Z";
        let table = [
            ("Never", "SpecChanged", None, false, true),
            ("Never", "SpecChanged", Some(begun), false, false),
            ("OnFailure", "SpecChanged", Some(begun), false, true),
            ("Always", "SpecChanged", Some(begun), false, true),
            ("Always", "KillRequested", Some(begun), false, false),
            ("Always", "SpecChanged", Some(begun), true, false),
        ];
        for (policy, reason, started, killed, again) in table {
            let retry = json!({ "maxAttempts": 2 });
            let (spec, status) = read(
                &json!({ "restartPolicy": policy, "killed": killed, "retry": retry }),
                &json!({ "state": "Killed", "reason": reason, "startedAt": started, "attempt": 9 }),
            );
            let at = should_retry(&spec, &status, 5_000);
            assert_eq!(at, again.then_some(5_000), "{policy} {reason} {killed}");
        }
    }

    #[test]
    fn only_the_evicted_run_is_excluded_from_the_attempt_count() {
        let (spec, mut status) = read(&json!({}), &json!({ "state": "Killed", "attempt": 3 }));
        let since = retry_count_start(&status).unwrap();
        assert_eq!(since, 2);
        status.process.as_mut().unwrap().since = since;
        status.attempt = 4;
        assert_eq!(process_at_bind(&spec, &status).since, 2);
    }

    #[test]
    fn run_that_exits_during_eviction_follows_its_restart_policy() {
        let table = [
            ("Finished", "OnFailure", false),
            ("Finished", "Always", true),
            ("Failed", "Never", false),
            ("Failed", "OnFailure", true),
        ];
        for (state, policy, again) in table {
            let (spec, status) = read(
                &json!({ "restartPolicy": policy }),
                &json!({ "state": state, "attempt": 1 }),
            );
            assert_eq!(
                should_retry(&spec, &status, 0).is_some(),
                again,
                "{state} {policy}"
            );
            assert_eq!(retry_count_start(&status), None);
        }
    }
}
