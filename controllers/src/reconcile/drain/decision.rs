//! Decides what happens to each task on an agent that is being drained.

use k8s_openapi::api::core::v1::Taint;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::recovery::HoldScope;

use super::transitions;
use crate::evict::restarts_elsewhere;
use crate::model::{CachedAgent, CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::reconcile::taints;
use crate::select::stays_during_drain;
use crate::time::UnixMillis;

/// A task that still runs this long after its eviction is reported as slow.
const SLOW_EVICTION: Span = Span::from_secs(30);

/// The time for an eviction to reach the agent, and for the task's end to be reported.
const NOTICE_MARGIN: Span = Span::from_secs(5);

/// The grace period that is allowed for if the spec has none. A Mesos executor may have its own.
const NOTICE_GRACE: Span = Span::from_secs(30);

/// The drain decision for one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DrainDecision {
    /// Evict the task now, with this message.
    Evict(String),
    /// The task must leave the agent, but has not left yet for this reason.
    Blocked(DrainBlocker),
    /// The task may stay on the agent. If a time is given, it may stay only until then.
    Keep(Option<UnixMillis>),
}

/// Why a task is still on a draining agent. Reasons that a user can act on sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DrainBlocker {
    /// This disruption budget allows no more evictions.
    Budget(ObjectKey),
    /// The task would not restart, so it is left to finish.
    RunsToCompletion,
    /// The same, but only until the drain's deadline. That has no time while an outage pauses it.
    RunsToDeadline(Option<UnixMillis>),
    /// The agent is unreachable.
    Unreachable,
    /// The task is stopping. Holds the eviction time, if known.
    Stopping(Option<UnixMillis>),
    /// Too many other evictions are pending.
    Throttled,
}

impl DrainBlocker {
    /// Returns the user-facing text that follows the task's name.
    pub(super) fn describe(&self, now: UnixMillis) -> String {
        match self {
            Self::Budget(budget) => format!("waits for disruption budget {budget}"),
            Self::RunsToCompletion => {
                "runs until it ends, because its restartPolicy is Never".to_owned()
            }
            Self::RunsToDeadline(Some(at)) => {
                let at = crate::txn::format_time(*at);
                format!("will be stopped at {at}, the drain's deadline, unless it ends first")
            }
            Self::RunsToDeadline(None) => {
                "will be stopped at the drain's deadline, which is paused".to_owned()
            }
            Self::Unreachable => "cannot be stopped while the agent is unreachable".to_owned(),
            Self::Stopping(Some(at)) if now >= at.saturating_add(SLOW_EVICTION) => {
                let at = crate::txn::format_time(*at);
                format!("was evicted at {at} but is still running")
            }
            Self::Stopping(_) => "is stopping".to_owned(),
            Self::Throttled => "is queued for eviction".to_owned(),
        }
    }

    /// Returns the time of the next check of the task, unless an event arrives earlier.
    pub(super) fn next_wake(&self, now: UnixMillis, retry: Span) -> Option<UnixMillis> {
        match self {
            Self::Budget(_) | Self::Throttled => Some(now.saturating_add(retry)),
            Self::Stopping(at) => {
                let slow = at.map(|at| at.saturating_add(SLOW_EVICTION));
                slow.filter(|slow| *slow > now)
            }
            Self::RunsToCompletion | Self::RunsToDeadline(_) | Self::Unreachable => None,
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
    now: UnixMillis,
) -> DrainDecision {
    let drain = match transitions::active_drain(agent) {
        Some(_) if stays_during_drain(&task.shape) => None,
        drain => drain,
    };
    let taint = taints::first_eviction(cache, task, &agent.taints, HoldScope::Cluster, now);
    let tainted = taint.filter(|(at, _)| *at <= now);
    let is_ending = notice_at(task, agent).is_some_and(|at| at <= now);
    if drain.is_none() && tainted.is_none() && !is_ending {
        return DrainDecision::Keep(taint.map(|(at, _)| at));
    }
    if task.is_stopping() {
        return DrainDecision::Blocked(DrainBlocker::Stopping(evicted_at(task)));
    }
    if is_ending && let Some(ends_at) = agent.ends_at() {
        let at = crate::txn::format_time(ends_at);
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
    let is_late = drain.is_some_and(|drain| transitions::is_past_deadline(cache, drain, now));
    if !is_late && !group.iter().all(|task| restarts_elsewhere(task)) {
        let timed = drain.filter(|drain| drain.deadline.is_some());
        return DrainDecision::Blocked(timed.map_or(DrainBlocker::RunsToCompletion, |drain| {
            DrainBlocker::RunsToDeadline(transitions::deadline(cache, drain))
        }));
    }
    if !is_late && let Err(budget) = may_stop() {
        return DrainDecision::Blocked(DrainBlocker::Budget(budget));
    }
    let reason = drain.and_then(|drain| drain.reason.as_deref());
    let reason = reason.map_or(String::new(), |reason| format!(": {reason}"));
    DrainDecision::Evict(format!("agent {} is drained{reason}", agent.name))
}

/// Returns when the task must be evicted to have its grace period before its host ends.
pub(super) fn notice_at(task: &CachedTask, agent: &CachedAgent) -> Option<UnixMillis> {
    let grace = task.grace.unwrap_or(NOTICE_GRACE);
    Some(
        agent
            .ends_at()?
            .saturating_sub(grace.saturating_add(NOTICE_MARGIN)),
    )
}

/// Returns the time at which the controllers evicted the task's current run, or `None` if they did
/// not evict it.
fn evicted_at(task: &CachedTask) -> Option<UnixMillis> {
    let eviction = task.eviction.as_ref();
    let present = eviction.filter(|eviction| eviction.attempt == task.attempt);
    let at = present?.at.as_ref()?;
    UnixMillis::checked_from_timestamp(at.0)
}

/// Formats a taint as `key=value:NoExecute`.
fn format_taint(taint: &Taint) -> String {
    let value = taint.value.as_deref().filter(|value| !value.is_empty());
    let value = value.map_or(String::new(), |value| format!("={value}"));
    format!("{}{value}:{}", taint.key, taint.effect)
}
