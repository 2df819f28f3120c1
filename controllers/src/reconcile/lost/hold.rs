//! The reasons for deferring the replacement of an unreachable agent's tasks. They are reported in
//! the agent's `TasksReplaced` condition.

use manifests::condition::{self, Condition};
use manifests::kinds::agent::TASKS_REPLACED;
use serde_json::json;

use crate::model::{CachedAgent, ObjectName};
use crate::ops;
use crate::reconcile::ReconcileWrite;

/// Interval for rechecking whether most agents are still unreachable.
const PARTITION_RECHECK_MS: u64 = 10_000;

/// Why the replacement of tasks is deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplacementDelay {
    /// The agent may be reachable again. The next heartbeat reports will show whether it is.
    AwaitingHeartbeats,
    /// Most agents became unreachable together.
    Partition,
    /// Rate-limited until this time.
    RateLimited(u64),
}

impl ReplacementDelay {
    /// Returns the time of the next check of the agent.
    pub(super) fn until_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::AwaitingHeartbeats => now_ms + super::RETRY_DELAY_MS,
            Self::Partition => now_ms + PARTITION_RECHECK_MS,
            Self::RateLimited(at_ms) => at_ms,
        }
    }

    fn condition(self, agent: &ObjectName, now_ms: u64) -> Option<Condition> {
        let (reason, message) = match self {
            Self::AwaitingHeartbeats => return None,
            Self::Partition => (
                "MostAgentsSilent",
                format!(
                    "more than half of the agents became unreachable together, which suggests a \
                     network partition: their tasks may still be running, and are not replaced \
                     until agents return; if this host is gone, run `stoa delete agent {agent}`"
                ),
            ),
            Self::RateLimited(at_ms) => (
                "OthersFirst",
                format!(
                    "many hosts were lost, so task replacement is rate-limited: this agent's \
                     tasks are replaced at {}",
                    ops::format_time(at_ms)
                ),
            ),
        };
        Some(Condition {
            kind: TASKS_REPLACED.to_owned(),
            status: "False".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(ops::condition_time(now_ms)),
        })
    }
}

/// Returns the write that updates the agent's `TasksReplaced` condition, if it changed.
pub(super) fn condition_write(
    agent: &CachedAgent,
    delay: Option<ReplacementDelay>,
    now_ms: u64,
) -> Option<ReconcileWrite> {
    let mut conditions = agent.conditions.clone();
    let changed = match delay {
        None => {
            conditions.retain(|known| known.kind != TASKS_REPLACED);
            conditions.len() != agent.conditions.len()
        }
        Some(delay) => condition::set(&mut conditions, delay.condition(&agent.name, now_ms)?),
    };
    changed
        .then(|| ReconcileWrite::status_if_unchanged(agent, &json!({ "conditions": conditions })))
}
