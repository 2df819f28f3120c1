//! The rule for lost hosts. Once an agent has been Unreachable for longer than a task tolerates, a
//! Pod is deleted, and any other run is marked `Lost`, and is retried like any terminated run. A Mesos
//! framework is notified, and decides by itself.
//!
//! The timeout counts observed time from the agent's stored `status.since`, so a leader change does
//! not reset it. If the agent returns, it stops the old run. A deleted Pod stays Terminating until
//! then, so a StatefulSet's Pod never runs twice. Replacement is deferred in four cases:
//!
//! | while | because |
//! |---|---|
//! | this leader has not led for two heartbeat intervals | the agent may be back without the leader knowing yet |
//! | most agents have not been heard since the timeout | a partition may have started |
//! | the recovery state has a hold | the host is probably still running |
//! | the rate limit is reached | too many simultaneous starts would overload the remaining agents |
//!
//! `stoa delete agent` ends any of these waits immediately (`stranded.rs`).

mod due;
mod hold;
mod rate_limit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::lifecycle::{AGENT_LOST, TaskState, terminal_conditions};

pub(super) use due::unreachable_message;
use due::{ReplacementUnit, replacement_units};
use hold::ReplacementDelay;
pub(super) use hold::{is_withheld, withheld_condition};
use rate_limit::ReplacementRateLimiter;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, enter_span};
use crate::effect::{EventRecord, WriteOutcome};
use crate::event::Event;
use crate::evict::{EvictionCause, evict};
use crate::model::{CachedAgent, CachedTask, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::recovery::silent_after;
use crate::time::{KeyedTimers, UnixMillis};
use crate::txn;

/// Retry delay after a write, or when no decision was possible yet.
const RETRY_DELAY: Span = Span::from_secs(1);

/// Marks runs as lost when their agent has been unreachable for too long.
#[derive(Debug)]
pub(super) struct LostTaskReconciler {
    /// The time of the next check of each unreachable agent.
    timers: KeyedTimers<ObjectName>,
    rate_limiter: ReplacementRateLimiter,
    /// For each rate-limited agent, the earliest time at which its tasks may be replaced.
    slots: BTreeMap<ObjectName, UnixMillis>,
    /// When this leader's term started. `None` until the first heartbeat report.
    leader_since: Option<UnixMillis>,
    window: Span,
    /// Agents that sent a recent heartbeat, but are still in phase Unreachable.
    returning: BTreeSet<ObjectName>,
    /// In-flight writes, each with the agent it concerns.
    in_flight: BTreeMap<ObjectRef, ObjectName>,
}

impl LostTaskReconciler {
    pub(super) fn new(agent_timeout: Span) -> Self {
        Self {
            timers: KeyedTimers::default(),
            rate_limiter: ReplacementRateLimiter::default(),
            slots: BTreeMap::new(),
            leader_since: None,
            window: silent_after(agent_timeout),
            returning: BTreeSet::new(),
            in_flight: BTreeMap::new(),
        }
    }

    /// Marks an unreachable agent's tasks as lost once they are due for replacement, or reports why
    /// their replacement is deferred.
    fn reconcile_agent(
        &mut self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) {
        let units = replacement_units(cache, agent).into_iter();
        let units = units.filter(|unit| !self.in_flight.contains_key(&unit.object_ref()));
        let due_at = |unit: &ReplacementUnit<'_>| cache.agent_contact.confirmed_at(unit.at, now);
        let (due, later): (Vec<ReplacementUnit<'_>>, Vec<ReplacementUnit<'_>>) =
            units.partition(|unit| due_at(unit) <= now);
        let count: usize = due.iter().map(|unit| unit.tasks.len()).sum();
        let hold = match cache.recovery.held_by(HoldScope::LostHosts) {
            Some(cause) => Some(ReplacementDelay::Held(cause)),
            None if count == 0 => None,
            None => self.replacement_delay(agent, count, now),
        };
        let times = later.iter().map(due_at);
        let times = times.chain(hold.and_then(|hold| hold.until(now)));
        if let Some(at) = times.min() {
            self.timers
                .set_no_later_than(agent.name.clone(), at.max(now + Span::from_ms(1)));
        }
        let mut writes = Vec::new();
        if hold.is_none() {
            writes.extend(due.iter().map(|unit| give_up(agent, unit, now)));
            let tasks = due.iter().flat_map(|unit| &unit.tasks);
            result
                .records
                .extend(tasks.filter_map(|task| eviction_event(task)));
        }
        let agent_ref = object_ref(agent);
        if !self.in_flight.contains_key(&agent_ref) {
            writes.extend(hold::condition_write(cache, agent, hold, now));
        }
        let in_flight = writes.iter().map(|write| write.object.clone());
        self.in_flight
            .extend(in_flight.map(|about| (about, agent.name.clone())));
        result.writes.extend(writes);
    }

    /// Returns the reason to defer replacing the agent's tasks, or `None` if they may be replaced
    /// now. `tasks` is the number that are due.
    fn replacement_delay(
        &mut self,
        agent: &CachedAgent,
        tasks: usize,
        now: UnixMillis,
    ) -> Option<ReplacementDelay> {
        let led = self.leader_since.map(|since| now.saturating_since(since));
        let has_listened = led.is_some_and(|led| led >= self.window);
        if !has_listened || self.returning.contains(&agent.name) {
            return Some(ReplacementDelay::AwaitingHeartbeats);
        }
        let slot_at = self.slots.remove(&agent.name);
        let slot_at = slot_at.unwrap_or_else(|| self.rate_limiter.reserve(tasks, now));
        (slot_at > now).then(|| {
            self.slots.insert(agent.name.clone(), slot_at);
            ReplacementDelay::RateLimited(slot_at)
        })
    }
}

impl Reconciler for LostTaskReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Agent(delta) = change {
            let name = &delta.latest().name;
            let silent = |agent: &&Arc<CachedAgent>| agent.phase == AgentPhase::Unreachable;
            if delta.new.as_ref().filter(silent).is_some() {
                self.timers
                    .set_no_later_than(name.clone(), UnixMillis::EPOCH);
            } else {
                self.timers.cancel(name);
                self.slots.remove(name);
            }
        } else if let CacheChange::Task(delta) = change {
            // A task that was just deleted may have been delaying the replacement of the rest of
            // its group, so recheck its agent.
            let task = delta.latest();
            if task.state == TaskState::Unreachable
                && let Some(agent) = &task.agent
            {
                self.timers
                    .set_no_later_than(agent.clone(), UnixMillis::EPOCH);
            }
        }
    }

    fn handle_event(&mut self, event: &Event, cache: &ObjectCache, now: UnixMillis) {
        let Event::Heartbeats(heartbeats) = event else {
            return;
        };
        self.leader_since = Some(now.saturating_sub(Span::from_ms(heartbeats.leading_ms)));
        let recent = heartbeats.items.iter();
        let recent = recent.filter(|heartbeat| Span::from_ms(heartbeat.age_ms) <= self.window);
        let returning = recent.filter_map(|heartbeat| {
            let agent = cache.agents.get(&*heartbeat.agent)?;
            let is_new = now.saturating_sub(Span::from_ms(heartbeat.age_ms)) > agent.since;
            (agent.phase == AgentPhase::Unreachable && is_new).then(|| agent.name.clone())
        });
        self.returning = returning.collect();
    }

    fn observe_recovery(&mut self, cache: &ObjectCache) {
        // The slots that passed during a hold would all be used at once.
        self.slots.clear();
        self.rate_limiter = ReplacementRateLimiter::default();
        for agent in cache
            .agents
            .iter()
            .filter(|agent| agent.phase == AgentPhase::Unreachable)
        {
            self.timers
                .set_no_later_than(agent.name.clone(), UnixMillis::EPOCH);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        while let Some(name) = self.timers.pop_due(now) {
            let _span = enter_span("lost-tasks", &name);
            let agent = cluster.cache.agents.get(&name);
            if let Some(agent) = agent.filter(|agent| agent.phase == AgentPhase::Unreachable) {
                self.reconcile_agent(cluster.cache, agent, &mut result, now);
            }
        }
        result.wake_at = self.timers.next_wake();
        result
    }

    /// Schedules another check of the agent after any write result, since the agent's condition may
    /// have become outdated during the write. The check is delayed so that the cache can catch up.
    fn on_write_result(&mut self, about: &ObjectRef, _outcome: &WriteOutcome, now: UnixMillis) {
        if let Some(agent) = self.in_flight.remove(about) {
            self.timers.set_no_later_than(agent, now + RETRY_DELAY);
        }
    }
}

/// Returns the write that atomically ends all tasks of a replacement unit. It fails if any of the
/// tasks changed, since a change may mean that the agent is reachable again.
fn give_up(agent: &CachedAgent, unit: &ReplacementUnit<'_>, now: UnixMillis) -> ReconcileWrite {
    let operations = unit.tasks.iter().flat_map(|task| {
        if task.pod.is_some() {
            let message = "Taint manager: deleting due to NoExecute taint";
            return evict(task, EvictionCause::Drained, message, now);
        }
        let body = json!({ "metadata": txn::task_preconditions(task), "status": lost_status(agent, task, now) });
        vec![txn::patch_status("tasks", &task.key, body)]
    });
    ReconcileWrite {
        object: unit.object_ref(),
        operations: operations.collect(),
    }
}

/// Returns the Event that Kubernetes records for a Pod.
fn eviction_event(task: &CachedTask) -> Option<EventRecord> {
    task.pod.as_ref()?;
    let message = format!("Marking for deletion Pod {}", task.key);
    Some(EventRecord::for_task(task, "TaintManagerEviction", message))
}

fn lost_status(agent: &CachedAgent, task: &CachedTask, now: UnixMillis) -> Value {
    let state = TaskState::Lost;
    let message = format!(
        "agent {} has been unreachable since {}; it will stop run {} if it returns",
        agent.name,
        txn::format_time(agent.since),
        task.attempt.saturating_add(1)
    );
    json!({
        "state": state,
        "source": "Controller",
        "reason": AGENT_LOST,
        "message": message,
        "finishedAt": txn::format_micro_time(now),
        "conditions": terminal_conditions(state, Some(AGENT_LOST), Some(&message), Some(&txn::condition_time(now))),
    })
}
