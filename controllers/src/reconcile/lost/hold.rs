//! The reasons for deferring the replacement of an unreachable agent's tasks. They are reported in
//! the agent's `TasksReplaced` condition.

use serde_json::json;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::agent::{FRAMEWORKS_NOTIFIED, TASKS_REPLACED};
use stoa_manifests::kinds::recovery::OutageCause;
use stoa_manifests::lifecycle::MOST_AGENTS_SILENT;

use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileWrite;
use crate::recovery::withholds_losses;
use crate::time::UnixMillis;
use crate::txn;

/// Why the replacement of tasks is deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplacementDelay {
    /// The agent may be reachable again. The next heartbeat reports will show whether it is.
    AwaitingHeartbeats,
    /// The recovery state has a hold.
    Held(OutageCause),
    /// Rate-limited until this time.
    RateLimited(UnixMillis),
}

impl ReplacementDelay {
    /// Returns the time of the next check of the agent.
    pub(super) fn until(self, now: UnixMillis) -> Option<UnixMillis> {
        match self {
            Self::AwaitingHeartbeats => Some(now + super::RETRY_DELAY),
            Self::Held(_) => None,
            Self::RateLimited(at) => Some(at),
        }
    }

    fn condition(self, agent: &ObjectName, now: UnixMillis) -> Option<Condition> {
        let (reason, message) = match self {
            Self::AwaitingHeartbeats => return None,
            Self::Held(cause) => (
                match cause {
                    OutageCause::NoLeader | OutageCause::AwaitingAgents => "AwaitingAgents",
                    OutageCause::MassPartition | OutageCause::MostAgentsLost => MOST_AGENTS_SILENT,
                },
                format!(
                    "{}: their tasks may still be running, and are not replaced until agents \
                     return; if this host is gone, run `stoa delete agent {agent}`",
                    cause.describe()
                ),
            ),
            Self::RateLimited(at) => (
                "OthersFirst",
                format!(
                    "many hosts were lost, so task replacement is rate-limited: this agent's \
                     tasks are replaced at {}",
                    txn::format_time(at)
                ),
            ),
        };
        Some(Condition {
            kind: TASKS_REPLACED.to_owned(),
            status: "False".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(txn::condition_time(now)),
        })
    }
}

/// Returns the condition that keeps Mesos frameworks from being notified of an unreachable agent.
pub(in crate::reconcile) fn withheld_condition(now: UnixMillis) -> Condition {
    Condition {
        kind: FRAMEWORKS_NOTIFIED.to_owned(),
        status: "False".to_owned(),
        reason: Some("Recovering".to_owned()),
        message: Some("Mesos frameworks would replace tasks that may still be running".to_owned()),
        last_transition_time: Some(txn::condition_time(now)),
    }
}

/// Whether the agent has that condition.
pub(in crate::reconcile) fn is_withheld(agent: &CachedAgent) -> bool {
    agent
        .conditions
        .iter()
        .any(|condition| condition.kind == FRAMEWORKS_NOTIFIED)
}

/// Returns the write that updates the agent's conditions, if they changed.
pub(super) fn condition_write(
    cache: &ObjectCache,
    agent: &CachedAgent,
    delay: Option<ReplacementDelay>,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    let mut conditions = agent.conditions.clone();
    if !withholds_losses(cache) || agent.is_out_of_service() {
        conditions.retain(|known| known.kind != FRAMEWORKS_NOTIFIED);
    }
    match delay {
        None => conditions.retain(|known| known.kind != TASKS_REPLACED),
        Some(delay) => _ = condition::set(&mut conditions, delay.condition(&agent.name, now)?),
    }
    (conditions != agent.conditions)
        .then(|| ReconcileWrite::status_if_unchanged(agent, &json!({ "conditions": conditions })))
}
