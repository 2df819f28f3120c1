//! Runs that never started: whether their host may be the cause, and when and where the next one runs.

use super::TaskState;
use crate::kinds::submitter::ACCOUNT_MISSING;
use crate::kinds::{RunSummary, TaskStatus};

/// Reason for a run that has not started, because its agent has found the host at fault.
pub const HOST_FAILED: &str = "HostFailed";

/// Reason for a pending task that keeps off the agents on which it could not start.
pub const AWAITS_OTHER_AGENT: &str = "AwaitsOtherAgent";

/// Reason of the condition `DisruptionTarget` of a Pod whose run was dropped.
pub const POD_DROPPED: &str = "Dropped";

/// The longest delay after a dropped run.
pub(super) const DELAY_MAX_MS: u64 = 16_000;

/// Returns true for the reasons that the task or its host may be the cause of. Only a start on another
/// host tells which.
#[must_use]
pub fn is_start_failure(reason: Option<&str>) -> bool {
    matches!(
        reason,
        Some(
            "LaunchFailed"
                | "CreateContainerError"
                | "ErrImagePull"
                | "ErrImageNeverPull"
                | "FetchFailed"
                | ACCOUNT_MISSING
        )
    )
}

/// Returns the agents that a pending task keeps off.
#[must_use]
pub fn avoided_agents(status: &TaskStatus) -> Vec<String> {
    if status.state != TaskState::Pending || status.reason.as_deref() != Some(AWAITS_OTHER_AGENT) {
        return Vec::new();
    }
    let failed = latest_drops(status).filter(|run| is_start_failure(run.reason.as_deref()));
    let mut agents: Vec<String> = failed.filter_map(|run| run.agent.clone()).collect();
    agents.sort_unstable();
    agents.dedup();
    agents
}

/// Returns the delay after a dropped run. There is none, unless the same agent keeps dropping the task
/// and still gets it.
pub(super) fn delay_ms(status: &TaskStatus) -> u64 {
    if is_start_failure(status.reason.as_deref()) {
        return 0;
    }
    let repeats = latest_drops(status).filter(|run| run.agent == status.agent);
    match repeats.count() {
        0 => 0,
        count => DELAY_MAX_MS.min(500 << count.min(8)),
    }
}

/// Returns the earlier runs that were dropped since one last started, the latest first.
pub(super) fn latest_drops(status: &TaskStatus) -> impl Iterator<Item = &RunSummary> {
    let earlier = status.earlier_runs.iter().rev();
    earlier.take_while(|run| run.state == TaskState::Dropped)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kinds::TaskSpec;
    use crate::lifecycle::{process_at_bind, retry_count_start, should_retry};

    fn status(state: &str, reason: &str, earlier: &[(&str, &str, &str)]) -> TaskStatus {
        let runs = earlier.iter();
        let runs: Vec<Value> = runs
            .map(|(state, reason, agent)| json!({"state": state, "reason": reason, "agent": agent}))
            .collect();
        let status = json!({
            "state": state, "reason": reason, "agent": "a", "attempt": runs.len(), "earlierRuns": runs,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn a_dropped_run_uses_no_attempt_and_waits_only_if_it_repeats() {
        let spec = json!({"framework": "f", "command": ["a"], "retry": {"maxAttempts": 1}});
        let spec: TaskSpec = serde_json::from_value(spec).unwrap();
        let here = ("Dropped", HOST_FAILED, "a");
        for (earlier, delay_ms) in [
            (vec![], 0),
            (vec![("Dropped", HOST_FAILED, "b")], 0),
            (vec![here, ("Failed", "CommandFailed", "a")], 0),
            (vec![here], 1_000),
            (vec![here; 5], DELAY_MAX_MS),
        ] {
            let mut status = status("Dropped", HOST_FAILED, &earlier);
            status.process = Some(process_at_bind(&spec, &TaskStatus::default()));
            assert_eq!(should_retry(&spec, &status, 7), Some(7 + delay_ms));
            assert_eq!(retry_count_start(&status), Some(1));
        }
    }

    #[test]
    fn a_task_avoids_only_the_agents_of_its_latest_start_failures() {
        let earlier = [
            ("Dropped", "LaunchFailed", "old"),
            ("Failed", "CommandFailed", "ran"),
            ("Dropped", HOST_FAILED, "closed"),
            ("Dropped", "LaunchFailed", "b"),
            ("Dropped", ACCOUNT_MISSING, "a"),
        ];
        let waiting = status("Pending", AWAITS_OTHER_AGENT, &earlier);
        assert_eq!(avoided_agents(&waiting), ["a", "b"]);
        assert!(avoided_agents(&status("Pending", "Retry", &earlier)).is_empty());
    }
}
