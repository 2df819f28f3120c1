//! The restart policy and retry backoff: whether and when an ended task runs again.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use super::end::was_requeued;
use super::evicted::{ended_by_eviction, restarts_after_eviction};
use super::lost::was_lost_with_agent;
use super::{AGENT_REBOOTED, AGENT_STOPPED, SPEC_CHANGED, TaskState, dropped, is_outdated};
use crate::duration::Span;
use crate::kinds::{RestartPolicy, TaskSpec, TaskStatus};

/// Default initial backoff: long enough to avoid a hot loop, short enough not to be noticed.
const BACKOFF_MS: u64 = 1_000;

/// Default maximum backoff, as in Kubernetes.
const BACKOFF_MAX_MS: u64 = 300_000;

/// Returns when the next run may start, in Unix milliseconds, or `None` if there is no next run.
///
/// The backoff doubles with each attempt and counts from the end of the last run. There is no
/// jitter, so every replica computes the same time. There is no backoff after a spec change, an
/// eviction, or a stopped or lost agent.
#[must_use]
pub fn should_retry(spec: &TaskSpec, status: &TaskStatus, now_ms: u64) -> Option<u64> {
    if spec.killed || !status.state.is_terminal() {
        return None;
    }
    // A Mesos framework is notified of the end, and launches a replacement itself. So does the
    // controller of a Pod or of a pilot.
    if spec.mesos.is_some() || spec.pod.is_some() || spec.pilot.is_some() {
        return None;
    }
    // A task that has also been changed runs again in any case.
    if ended_by_eviction(status) && !is_outdated(spec, status) {
        return restarts_after_eviction(spec, status).then(|| ended_ms(status, now_ms));
    }
    // The task's `unreachable` setting or restart policy was already applied when the run was given
    // up.
    if is_outdated(spec, status) || was_replaced(status) || was_lost_with_agent(status) {
        return Some(ended_ms(status, now_ms));
    }
    // A script may requeue itself at once, again and again.
    if was_requeued(status) {
        return Some(ended_ms(status, now_ms).saturating_add(BACKOFF_MS));
    }
    if was_interrupted(status) {
        let never_ran = status.state == TaskState::Dropped;
        let again = never_ran || spec.restarts_when_interrupted();
        return again.then(|| ended_ms(status, now_ms));
    }
    // A run that never started cannot run twice, and uses no attempt.
    if status.state == TaskState::Dropped {
        return Some(ended_ms(status, now_ms).saturating_add(dropped::delay_ms(status)));
    }
    if !wants_retry(spec.restart_policy, status.state) {
        return None;
    }
    let earlier = status.attempt.saturating_sub(first_attempt(status));
    let runs = u64::from(earlier) + 1;
    let max = spec.retry.as_ref().and_then(|retry| retry.max_attempts);
    if max.is_some_and(|max| runs >= u64::from(max)) {
        return None;
    }
    let delay_ms = backoff_ms(spec, earlier);
    Some(ended_ms(status, now_ms).saturating_add(delay_ms))
}

/// Returns `notBefore` for a run that is due at `at_ms`, rounded up to whole seconds. Returns
/// `None` if it is already due.
#[must_use]
pub fn not_before(at_ms: u64, now_ms: u64) -> Option<u64> {
    (at_ms > now_ms).then(|| at_ms.div_ceil(1_000).saturating_mul(1_000))
}

/// Returns the corrected end of a waiting task's backoff if `notBefore` is later than the spec
/// allows. That happens if a clock was ahead or the task has changed.
///
/// If the process was changed in the meantime, the task waits no longer.
#[must_use]
pub fn overlong_backoff(spec: &TaskSpec, status: &TaskStatus, now_ms: u64) -> Option<u64> {
    let until_ms = status.not_before.as_ref()?.0.as_millisecond();
    let until_ms = u64::try_from(until_ms).ok()?;
    let earlier = status
        .attempt
        .checked_sub(first_attempt(status).saturating_add(1));
    let was_dropped = dropped::latest_drops(status).next().is_some();
    let due_ms = match earlier {
        _ if was_dropped && !is_outdated(spec, status) => {
            now_ms.saturating_add(dropped::DELAY_MAX_MS)
        }
        Some(earlier) if !is_outdated(spec, status) => {
            now_ms.saturating_add(backoff_ms(spec, earlier))
        }
        Some(_) | None => now_ms,
    };
    let latest_ms = due_ms.saturating_add(999);
    (until_ms > latest_ms).then_some(due_ms)
}

/// Returns the first attempt with the current digest.
fn first_attempt(status: &TaskStatus) -> u32 {
    status.process.as_ref().map_or(0, |process| process.since)
}

/// Returns true if the run was stopped for a spec change. The change may have been reverted during
/// the stop, so the digest can match again.
fn was_replaced(status: &TaskStatus) -> bool {
    status.state == TaskState::Killed && status.reason.as_deref() == Some(SPEC_CHANGED)
}

/// Returns true if the task was stopped by an agent shutdown or a host reboot, not by a user.
fn was_interrupted(status: &TaskStatus) -> bool {
    let is_stopped = matches!(status.state, TaskState::Killed | TaskState::Dropped);
    let reason = status.reason.as_deref();
    is_stopped && matches!(reason, Some(AGENT_STOPPED | AGENT_REBOOTED))
}

/// Returns when the run ended. The agent's timestamp is clamped between the bind time, which the
/// server recorded, and `now`, so that a slow agent clock cannot cancel the backoff.
#[must_use]
pub fn ended_ms(status: &TaskStatus, now_ms: u64) -> u64 {
    let ms = |at: Option<&MicroTime>| at.and_then(|at| u64::try_from(at.0.as_millisecond()).ok());
    let bound_ms = ms(status.bound_at.as_ref()).unwrap_or(0);
    let reported_ms = ms(status.finished_at.as_ref()).unwrap_or(now_ms);
    // The agent's clock is far behind. A lifetime that counted from the binding might be over.
    if reported_ms.saturating_add(60_000) < bound_ms {
        return now_ms;
    }
    reported_ms.max(bound_ms).min(now_ms)
}

/// Returns the backoff after a run with `earlier` previous runs: `backoff` × 2^earlier, at most
/// `maxBackoff`.
fn backoff_ms(spec: &TaskSpec, earlier: u32) -> u64 {
    let retry = spec.retry.as_ref();
    let base_ms = retry.and_then(|r| r.backoff).map_or(BACKOFF_MS, Span::ms);
    let cap_ms = retry
        .and_then(|r| r.max_backoff)
        .map_or(BACKOFF_MAX_MS, Span::ms);
    let factor = 1_u64.checked_shl(earlier).unwrap_or(u64::MAX);
    base_ms.saturating_mul(factor).min(cap_ms)
}

/// Applies the restart policy. A task that may have run counts as failed. Killed and invalid tasks are
/// not retried.
fn wants_retry(policy: RestartPolicy, state: TaskState) -> bool {
    match state {
        TaskState::Dropped => true,
        TaskState::Failed | TaskState::Lost | TaskState::Gone | TaskState::GoneByOperator => {
            match policy {
                RestartPolicy::Never => false,
                RestartPolicy::OnFailure | RestartPolicy::Always => true,
            }
        }
        TaskState::Finished => policy == RestartPolicy::Always,
        TaskState::Killed
        | TaskState::Error
        | TaskState::Pending
        | TaskState::Staging
        | TaskState::Starting
        | TaskState::Running
        | TaskState::Killing
        | TaskState::Unreachable
        | TaskState::Unknown => false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::kinds::{MesosTask, Retry};
    use crate::lifecycle::{AGENT_LOST, process_at_bind, retry_count_start};

    fn ended(state: TaskState, attempt: u32, at_ms: i64) -> TaskStatus {
        let finished_at = jiff::Timestamp::from_millisecond(at_ms).unwrap();
        TaskStatus {
            state,
            attempt,
            finished_at: Some(MicroTime(finished_at)),
            ..Default::default()
        }
    }

    fn spec(policy: RestartPolicy) -> TaskSpec {
        TaskSpec {
            restart_policy: policy,
            ..Default::default()
        }
    }

    #[test]
    fn restart_policy_decides_which_states_are_final() {
        use RestartPolicy::{Always, Never, OnFailure};
        for state in TaskState::ALL {
            let runs_again: Vec<_> = [Never, OnFailure, Always]
                .into_iter()
                .filter(|policy| should_retry(&spec(*policy), &ended(state, 0, 5), 9).is_some())
                .collect();
            let expected = match state.as_str() {
                "Dropped" => vec![Never, OnFailure, Always],
                "Failed" | "Lost" | "Gone" | "GoneByOperator" => vec![OnFailure, Always],
                "Finished" => vec![Always],
                _ => vec![],
            };
            assert_eq!(runs_again, expected, "{state}");
        }
    }

    #[test]
    fn a_task_of_a_mesos_framework_never_runs_again() {
        let spec = TaskSpec {
            mesos: Some(MesosTask::default()),
            ..spec(RestartPolicy::Always)
        };
        for state in TaskState::ALL {
            assert_eq!(should_retry(&spec, &ended(state, 0, 5), 9), None, "{state}");
        }
    }

    #[test]
    fn the_backoff_doubles_up_to_its_cap() {
        let spec = spec(RestartPolicy::OnFailure);
        let table = [
            (0, 1_000),
            (1, 2_000),
            (2, 4_000),
            (8, 256_000),
            (9, 300_000),
            (200, 300_000),
        ];
        for (attempt, backoff) in table {
            let status = ended(TaskState::Failed, attempt, 10_000);
            assert_eq!(
                should_retry(&spec, &status, 20_000),
                Some(10_000 + backoff),
                "{attempt}"
            );
        }
    }

    #[test]
    fn the_backoff_doubles_up_to_the_cap_of_the_task() {
        let mut spec = spec(RestartPolicy::OnFailure);
        spec.retry = Some(Retry {
            max_backoff: Some(Span::from_ms(2_500)),
            ..Default::default()
        });
        let backoff = |attempt| should_retry(&spec, &ended(TaskState::Failed, attempt, 0), 0);
        assert_eq!(
            [0, 1, 2, 3].map(backoff),
            [1_000, 2_000, 2_500, 2_500].map(Some)
        );
    }

    #[test]
    fn a_task_that_was_stopped_with_its_agent_runs_again_at_once() {
        use RestartPolicy::{Always, Never, OnFailure};
        for (reason, again) in [
            (AGENT_STOPPED, true),
            (AGENT_REBOOTED, true),
            ("KillRequested", false),
        ] {
            for policy in [Never, OnFailure, Always] {
                let mut status = ended(TaskState::Killed, 9, 10_000);
                status.reason = Some(reason.to_owned());
                let mut spec = spec(policy);
                spec.retry = Some(Retry {
                    max_attempts: Some(1),
                    ..Default::default()
                });
                let expected = (again && policy != Never).then_some(10_000);
                assert_eq!(should_retry(&spec, &status, 20_000), expected, "{reason}");
            }
        }
    }

    #[test]
    fn run_lost_with_its_agent_does_not_count_as_a_failure() {
        let mut spec = spec(RestartPolicy::OnFailure);
        spec.retry = Some(Retry {
            max_attempts: Some(2),
            ..Default::default()
        });
        let mut status = ended(TaskState::Lost, 0, 10_000);
        status.process = Some(process_at_bind(&spec, &status));
        assert_eq!(
            retry_count_start(&status),
            None,
            "lost by an agent that is there"
        );
        // The next run starts immediately, however often this happens.
        for attempt in 0..5 {
            (status.state, status.attempt) = (TaskState::Lost, attempt);
            status.reason = Some(AGENT_LOST.to_owned());
            assert_eq!(should_retry(&spec, &status, 20_000), Some(10_000));
            let since = retry_count_start(&status).unwrap();
            assert_eq!(since, attempt + 1);
            status.process.as_mut().unwrap().since = since;
        }
        // Two failed runs do count against the task.
        status.reason = None;
        for (attempt, next) in [(5, Some(11_000)), (6, None)] {
            (status.state, status.attempt) = (TaskState::Failed, attempt);
            assert_eq!(should_retry(&spec, &status, 20_000), next, "{attempt}");
        }
    }

    #[test]
    fn unstarted_or_replaced_runs_retry_regardless_of_policy() {
        let table = [
            (TaskState::Killed, "SpecChanged", true),
            (TaskState::Killed, "KillRequested", false),
            (TaskState::Killed, AGENT_STOPPED, false),
            (TaskState::Dropped, AGENT_STOPPED, true),
        ];
        for (state, reason, again) in table {
            let mut status = ended(state, 3, 10_000);
            status.reason = Some(reason.to_owned());
            let mut spec = spec(RestartPolicy::Never);
            let expected = again.then_some(10_000);
            assert_eq!(
                should_retry(&spec, &status, 20_000),
                expected,
                "{state} {reason}"
            );
            spec.killed = true;
            assert_eq!(should_retry(&spec, &status, 20_000), None);
        }
    }

    #[test]
    fn a_fixed_task_runs_again_with_a_new_attempt_count() {
        let mut spec = spec(RestartPolicy::OnFailure);
        spec.retry = Some(Retry {
            max_attempts: Some(2),
            ..Default::default()
        });
        let mut status = ended(TaskState::Finished, 5, 10_000);
        status.process = Some(process_at_bind(&spec, &status));
        assert_eq!(should_retry(&spec, &status, 20_000), None);
        spec.command = vec!["true".to_owned()];
        assert_eq!(should_retry(&spec, &status, 20_000), Some(10_000));
        // The new run, attempt 6, fails. It was the first of two allowed.
        status.attempt = 6;
        status.process = Some(process_at_bind(&spec, &status));
        status.state = TaskState::Failed;
        assert_eq!(should_retry(&spec, &status, 20_000), Some(11_000));
        spec.killed = true;
        assert_eq!(should_retry(&spec, &status, 20_000), None);
    }

    #[test]
    fn fast_agent_clock_does_not_extend_the_backoff() {
        let status = ended(TaskState::Failed, 0, 9_999_999);
        assert_eq!(
            should_retry(&spec(RestartPolicy::Always), &status, 500),
            Some(1_500)
        );
    }

    #[test]
    fn slow_agent_clock_does_not_cancel_the_backoff() {
        let mut status = ended(TaskState::Failed, 0, 10);
        let bound_at = jiff::Timestamp::from_millisecond(8_000).unwrap();
        status.bound_at = Some(MicroTime(bound_at));
        assert_eq!(
            should_retry(&spec(RestartPolicy::Always), &status, 8_500),
            Some(9_000)
        );
    }

    #[test]
    fn not_before_is_rounded_up_and_omitted_when_due() {
        let table = [
            (1_000, 1_000, None),
            (900, 1_000, None),
            (1_001, 1_000, Some(2_000)),
            (2_000, 1_000, Some(2_000)),
        ];
        for (at, now, expected) in table {
            assert_eq!(not_before(at, now), expected, "{at} {now}");
        }
    }

    #[test]
    fn no_backoff_exceeds_the_spec() {
        const NOW: u64 = 1_000_500;
        let mut spec = spec(RestartPolicy::OnFailure);
        let mut status = TaskStatus {
            attempt: 3,
            ..TaskStatus::default()
        };
        status.process = Some(process_at_bind(&spec, &TaskStatus::default()));
        let mut end = |spec: &TaskSpec, until_s: i64| {
            let until = jiff::Timestamp::from_second(until_s).unwrap();
            status.not_before = Some(Time(until));
            overlong_backoff(spec, &status, NOW)
        };
        // The backoff after the third run is 4 s.
        assert_eq!(end(&spec, 1_004), None);
        assert_eq!(end(&spec, 1_005), None);
        assert_eq!(end(&spec, 1_006), Some(NOW + 4_000));
        assert_eq!(end(&spec, 1_000 + 7_200), Some(NOW + 4_000));
        spec.retry = Some(Retry {
            max_backoff: Some(Span::from_ms(1_500)),
            ..Retry::default()
        });
        assert_eq!(end(&spec, 1_005), Some(NOW + 1_500));
        spec.command = vec!["mended".to_owned()];
        assert_eq!(end(&spec, 1_005), Some(NOW));
        assert_eq!(end(&spec, 1_001), None);
    }

    #[test]
    fn max_attempts_and_kills_end_retries() {
        let mut spec = spec(RestartPolicy::OnFailure);
        spec.retry = Some(Retry {
            max_attempts: Some(3),
            backoff: Some(Span::from_ms(10)),
            ..Default::default()
        });
        let runs = |attempt| should_retry(&spec, &ended(TaskState::Failed, attempt, 0), 0);
        assert_eq!([runs(0), runs(1), runs(2)], [Some(10), Some(20), None]);
        spec.killed = true;
        assert_eq!(
            should_retry(&spec, &ended(TaskState::Failed, 0, 0), 0),
            None
        );
    }
}
