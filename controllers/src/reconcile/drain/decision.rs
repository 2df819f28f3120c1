//! Decides what happens to each task on an agent that is being drained.

use k8s_openapi::api::core::v1::Taint;
use manifests::kinds::AgentPhase;
use manifests::kinds::recovery::HoldScope;

use super::transitions;
use crate::evict::restarts_elsewhere;
use crate::model::{CachedAgent, CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::reconcile::taints;
use crate::select::stays_during_drain;

/// A task that still runs this long after its eviction is reported as slow.
const SLOW_EVICTION_MS: u64 = 30_000;

/// The time for an eviction to reach the agent, and for the task's end to be reported.
const NOTICE_MARGIN_MS: u64 = 5_000;

/// The grace period that is allowed for if the spec has none. A Mesos executor may have its own.
const NOTICE_GRACE_MS: u64 = 30_000;

/// The drain decision for one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DrainDecision {
    /// Evict the task now, with this message.
    Evict(String),
    /// The task must leave the agent, but has not left yet for this reason.
    Blocked(DrainBlocker),
    /// The task may stay on the agent. If a time is given, it may stay only until then.
    Keep(Option<u64>),
}

/// Why a task is still on a draining agent. Reasons that a user can act on sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DrainBlocker {
    /// This disruption budget allows no more evictions.
    Budget(ObjectKey),
    /// The task would not restart, so it is left to finish.
    RunsToCompletion,
    /// The agent is unreachable.
    Unreachable,
    /// The task is stopping. Holds the eviction time, if known.
    Stopping(Option<u64>),
    /// Too many other evictions are pending.
    Throttled,
}

impl DrainBlocker {
    /// Returns the user-facing text that follows the task's name.
    pub(super) fn describe(&self, now_ms: u64) -> String {
        match self {
            Self::Budget(budget) => format!("waits for disruption budget {budget}"),
            Self::RunsToCompletion => {
                "runs until it ends, because its restartPolicy is Never".to_owned()
            }
            Self::Unreachable => "cannot be stopped while the agent is unreachable".to_owned(),
            Self::Stopping(Some(at_ms)) if now_ms >= at_ms.saturating_add(SLOW_EVICTION_MS) => {
                let at = crate::txn::format_time(*at_ms);
                format!("was evicted at {at} but is still running")
            }
            Self::Stopping(_) => "is stopping".to_owned(),
            Self::Throttled => "is queued for eviction".to_owned(),
        }
    }

    /// Returns the time of the next check of the task, unless an event arrives earlier.
    pub(super) fn next_ms(&self, now_ms: u64, retry_ms: u64) -> Option<u64> {
        match self {
            Self::Budget(_) | Self::Throttled => Some(now_ms.saturating_add(retry_ms)),
            Self::Stopping(at_ms) => {
                let slow_ms = at_ms.map(|at_ms| at_ms.saturating_add(SLOW_EVICTION_MS));
                slow_ms.filter(|slow_ms| *slow_ms > now_ms)
            }
            Self::RunsToCompletion | Self::Unreachable => None,
        }
    }
}

/// Decides what to do with the task now. `group` lists the tasks that would be evicted with it,
/// itself included. `may_stop` returns the disruption budget that forbids that, if any.
pub(super) fn decide(
    cache: &ObjectCache,
    task: &CachedTask,
    group: &[&CachedTask],
    agent: &CachedAgent,
    may_stop: impl FnOnce() -> Result<(), ObjectKey>,
    now_ms: u64,
) -> DrainDecision {
    let drain = match transitions::active_drain(agent) {
        Some(_) if stays_during_drain(&task.shape) => None,
        drain => drain,
    };
    let taint = taints::first_eviction(cache, task, &agent.taints, HoldScope::Cluster, now_ms);
    let tainted = taint.filter(|(at_ms, _)| *at_ms <= now_ms);
    let is_ending = notice_ms(task, agent).is_some_and(|at_ms| at_ms <= now_ms);
    if drain.is_none() && tainted.is_none() && !is_ending {
        return DrainDecision::Keep(taint.map(|(at_ms, _)| at_ms));
    }
    if task.is_stopping() {
        return DrainDecision::Blocked(DrainBlocker::Stopping(evicted_at_ms(task)));
    }
    if is_ending && let Some(ends_ms) = agent.ends_ms() {
        let at = crate::txn::format_time(ends_ms);
        return DrainDecision::Evict(format!("the host of agent {} ends at {at}", agent.name));
    }
    if agent.phase == AgentPhase::Unreachable {
        return DrainDecision::Blocked(DrainBlocker::Unreachable);
    }
    if let Some((_, taint)) = tainted {
        return DrainDecision::Evict(format!(
            "agent {} has the taint {}, which the task does not tolerate",
            agent.name,
            format_taint(taint)
        ));
    }
    let is_late = drain.is_some_and(|drain| transitions::is_past_deadline(cache, drain, now_ms));
    if !is_late && !group.iter().all(|task| restarts_elsewhere(task)) {
        return DrainDecision::Blocked(DrainBlocker::RunsToCompletion);
    }
    if !is_late && let Err(budget) = may_stop() {
        return DrainDecision::Blocked(DrainBlocker::Budget(budget));
    }
    let reason = drain.and_then(|drain| drain.reason.as_deref());
    let reason = reason.map_or(String::new(), |reason| format!(": {reason}"));
    DrainDecision::Evict(format!("agent {} is drained{reason}", agent.name))
}

/// Returns when the task must be evicted to have its grace period before its host ends.
pub(super) fn notice_ms(task: &CachedTask, agent: &CachedAgent) -> Option<u64> {
    let grace_ms = task.grace_ms.unwrap_or(NOTICE_GRACE_MS);
    Some(
        agent
            .ends_ms()?
            .saturating_sub(grace_ms.saturating_add(NOTICE_MARGIN_MS)),
    )
}

/// Returns the time at which the controllers evicted the task's current run, or `None` if they did
/// not evict it.
fn evicted_at_ms(task: &CachedTask) -> Option<u64> {
    let eviction = task.eviction.as_ref();
    let present = eviction.filter(|eviction| eviction.attempt == task.attempt);
    let at = present?.at.as_ref()?;
    u64::try_from(at.0.as_millisecond()).ok()
}

/// Formats a taint as `key=value:NoExecute`.
fn format_taint(taint: &Taint) -> String {
    let value = taint.value.as_deref().filter(|value| !value.is_empty());
    let value = value.map_or(String::new(), |value| format!("={value}"));
    format!("{}{value}:{}", taint.key, taint.effect)
}
