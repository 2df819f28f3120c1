//! The `Complete` and `Failed` conditions of an ended task.
//!
//! | state | `Complete` | `Failed` |
//! |---|---|---|
//! | `Finished` | True | |
//! | `Killed` | False | |
//! | any other | False | True |

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::TaskState;
use crate::condition::Condition;
use crate::kinds::TaskStatus;

/// Reason for a run that a user stopped.
pub const KILL_REQUESTED: &str = "KillRequested";

/// Reason for a task that was stopped because its agent shut down, not on request.
pub const AGENT_STOPPED: &str = "AgentStopped";

/// Reason for a task that was stopped by a host reboot, not on request.
pub const AGENT_REBOOTED: &str = "AgentRebooted";

/// Reason for a run that was replaced because its spec changed.
pub const SPEC_CHANGED: &str = "SpecChanged";

/// Reason for a run that has succeeded although one of its processes was killed for memory.
pub const OOM_KILLED: &str = "OOMKilled";

/// Reason for a run whose script has called `scontrol requeue`.
pub const REQUEUED: &str = "Requeued";

/// Returns true if the run has ended because its script wants to run again.
pub(super) fn was_requeued(status: &TaskStatus) -> bool {
    status.state == TaskState::Killed && status.reason.as_deref() == Some(REQUEUED)
}

/// Returns true if the task succeeded.
#[must_use]
pub fn is_success(state: TaskState) -> bool {
    state == TaskState::Finished
}

/// Returns the conditions for a terminal state, or none for other states.
///
/// `at` is when the run ended.
#[must_use]
pub fn terminal_conditions(
    state: TaskState,
    reason: Option<&str>,
    message: Option<&str>,
    at: Option<&Time>,
) -> Vec<Condition> {
    let condition = |kind: &str, holds: bool| Condition {
        kind: kind.to_owned(),
        status: if holds { "True" } else { "False" }.to_owned(),
        reason: reason.map(str::to_owned),
        message: message.map(str::to_owned),
        last_transition_time: at.cloned(),
    };
    if !state.is_terminal() {
        return Vec::new();
    }
    let mut conditions = vec![condition("Complete", is_success(state))];
    if !is_success(state) && state != TaskState::Killed {
        conditions.push(condition("Failed", true));
    }
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_task_is_complete() {
        for state in TaskState::ALL {
            let reported = terminal_conditions(state, None, None, None);
            let reported: Vec<_> = reported.iter().map(|c| (&*c.kind, &*c.status)).collect();
            let expected: &[_] = match state.as_str() {
                "Finished" => &[("Complete", "True")],
                "Killed" => &[("Complete", "False")],
                "Failed" | "Error" | "Lost" | "Dropped" | "Gone" | "GoneByOperator" => {
                    &[("Complete", "False"), ("Failed", "True")]
                }
                _ => &[],
            };
            assert_eq!(reported, expected, "{state}");
        }
    }
}
