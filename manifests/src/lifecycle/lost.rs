//! How long a task waits for an unreachable agent, and how a replaced run is counted.

use super::TaskState;
use super::end::was_requeued;
use super::evicted::ended_by_eviction;
use crate::duration::Span;
use crate::kinds::{RestartPolicy, TaskSpec, TaskStatus};

/// Reason for a run that was replaced because its agent was unreachable for too long.
pub const AGENT_LOST: &str = "AgentLost";

/// Reason for what is held during a mass partition. A Mesos framework is not notified that a task is
/// Unreachable for this reason, because it would replace the task.
pub const MOST_AGENTS_SILENT: &str = "MostAgentsSilent";

/// Long enough for a reboot, and the same as the Kubernetes default for pods.
const DEFAULT_REPLACE_AFTER: Span = Span::from_secs(300);

/// How long a task waits for an unreachable agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnreachableTimeout {
    /// Until the agent returns.
    #[default]
    Indefinite,
    /// For the default time. Tasks of an external framework wait indefinitely, because their
    /// scheduler decides.
    Standard,
    /// For the time given in the spec.
    Explicit(Span),
}

impl UnreachableTimeout {
    /// Reads the timeout from a spec. By default, only tasks that may restart after a failure are
    /// replaced, because a replacement can run at the same time as the original.
    #[must_use]
    pub fn from_spec(spec: &TaskSpec) -> Self {
        let policy = spec.unreachable.as_ref();
        // A cancelled array ends only after its pilots, so a killed one must not wait for ever.
        if spec.killed && spec.pilot.is_some() {
            let own = policy.and_then(|policy| policy.replace_after);
            return Self::Explicit(own.unwrap_or(DEFAULT_REPLACE_AFTER));
        }
        if spec.killed || policy.is_some_and(|policy| policy.wait) {
            return Self::Indefinite;
        }
        if let Some(span) = policy.and_then(|policy| policy.replace_after) {
            return Self::Explicit(span);
        }
        let max = spec.retry.as_ref().and_then(|retry| retry.max_attempts);
        let runs_once = spec.restart_policy == RestartPolicy::Never || max == Some(1);
        // A Mesos framework is notified that the task is unreachable, and launches a replacement
        // itself.
        let is_mesos_task = spec.mesos.is_some() || spec.executor.is_some();
        if runs_once && !spec.requeues() || is_mesos_task {
            Self::Indefinite
        } else {
            Self::Standard
        }
    }

    /// Returns how long to wait before replacing the run, or `None` to wait indefinitely.
    /// `external` is true if the task's framework has its own scheduler.
    #[must_use]
    pub fn duration(self, external: bool) -> Option<Span> {
        match self {
            Self::Indefinite => None,
            Self::Standard => (!external).then_some(DEFAULT_REPLACE_AFTER),
            Self::Explicit(span) => Some(span),
        }
    }
}

/// Returns true if the run was replaced because its agent was unreachable.
pub(super) fn was_lost_with_agent(status: &TaskStatus) -> bool {
    status.state == TaskState::Lost && status.reason.as_deref() == Some(AGENT_LOST)
}

/// Returns the attempt from which `retry` counts after a replaced, evicted, requeued or dropped run, or
/// `None` after any other run. Such a run is not a task failure, so it is not counted.
#[must_use]
pub fn retry_count_start(status: &TaskStatus) -> Option<u32> {
    let process = status.process.as_ref()?;
    let was_dropped = status.state == TaskState::Dropped;
    (was_dropped
        || was_lost_with_agent(status)
        || ended_by_eviction(status)
        || was_requeued(status))
    .then(|| process.since.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn timeout_of(spec: &Value) -> UnreachableTimeout {
        UnreachableTimeout::from_spec(&serde_json::from_value(spec.clone()).unwrap())
    }

    #[test]
    fn only_restartable_tasks_are_replaced_by_default() {
        let minute = UnreachableTimeout::Explicit(Span::from_secs(60));
        let table = [
            (json!({}), UnreachableTimeout::Indefinite),
            (
                json!({"restartPolicy": "OnFailure"}),
                UnreachableTimeout::Standard,
            ),
            (
                json!({"restartPolicy": "Always"}),
                UnreachableTimeout::Standard,
            ),
            (
                json!({"restartPolicy": "Always", "retry": {"maxAttempts": 1}}),
                UnreachableTimeout::Indefinite,
            ),
            (
                json!({"restartPolicy": "Always", "retry": {"maxAttempts": 2}}),
                UnreachableTimeout::Standard,
            ),
            (
                json!({"restartPolicy": "Always", "mesos": {}}),
                UnreachableTimeout::Indefinite,
            ),
            (
                json!({"restartPolicy": "Always", "killed": true}),
                UnreachableTimeout::Indefinite,
            ),
            (
                json!({"restartPolicy": "Always", "unreachable": {"wait": true}}),
                UnreachableTimeout::Indefinite,
            ),
            (json!({"unreachable": {}}), UnreachableTimeout::Indefinite),
            (
                json!({"killed": true, "unreachable": {"wait": true}, "pilot": {"job": "j", "jobUid": "u"}}),
                UnreachableTimeout::Explicit(DEFAULT_REPLACE_AFTER),
            ),
            (json!({"unreachable": {"replaceAfter": "1m"}}), minute),
            (
                json!({"mesos": {}, "unreachable": {"replaceAfter": "1m"}}),
                minute,
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(timeout_of(&spec), expected, "{spec}");
        }
    }

    #[test]
    fn external_framework_tasks_wait_unless_replace_after_is_set() {
        let second = Span::from_secs(1);
        let table = [
            (UnreachableTimeout::Indefinite, None, None),
            (
                UnreachableTimeout::Standard,
                Some(DEFAULT_REPLACE_AFTER),
                None,
            ),
            (
                UnreachableTimeout::Explicit(second),
                Some(second),
                Some(second),
            ),
        ];
        for (timeout, ours, theirs) in table {
            assert_eq!(
                (timeout.duration(false), timeout.duration(true)),
                (ours, theirs)
            );
        }
    }
}
