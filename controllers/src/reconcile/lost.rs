//! Replaces the tasks of lost hosts. Once an agent has been Unreachable for longer than a task
//! tolerates, the run is marked `Lost`, and is retried like any other terminated run.
//!
//! The timeout counts from the agent's stored `status.since`, so a leader change does not reset it.
//! If the agent returns, it stops the old run, because the task has a newer attempt by then.
//! Replacement is deferred in three cases:
//!
//! | while | because |
//! |---|---|
//! | this leader has not led for several heartbeat intervals | the agent may be back without the leader knowing yet |
//! | most agents became unreachable together | a network partition is likely, and their hosts are still running |
//! | the rate limit is reached | too many simultaneous starts would overload the remaining agents |
//!
//! `stoa delete agent` ends any of these waits immediately (`stranded.rs`).

mod due;
mod hold;
mod partition;
mod rate_limit;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use manifests::kinds::AgentPhase;
use manifests::lifecycle::{AGENT_LOST, TaskState, terminal_conditions};
use serde_json::{Value, json};

pub(super) use due::unreachable_message;
use due::{ReplacementUnit, replacement_units};
use hold::ReplacementDelay;
use partition::PartitionDetector;
use rate_limit::ReplacementRateLimiter;
use timers::LostAgentTimers;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::WriteOutcome;
use crate::event::Event;
use crate::model::{CachedAgent, CachedTask, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::ops;

/// An agent counts as reachable again only if it sent a heartbeat within this window. The window
/// spans several heartbeat intervals of 5 s each.
const HEARTBEAT_WINDOW_MS: u64 = 20_000;

/// Retry delay after a write, or when no decision was possible yet.
const RETRY_DELAY_MS: u64 = 1_000;

/// Marks runs as lost when their agent has been unreachable for too long.
#[derive(Debug)]
pub(super) struct LostTaskReconciler {
    /// The time of the next check of each unreachable agent.
    timers: LostAgentTimers,
    rate_limiter: ReplacementRateLimiter,
    /// For each rate-limited agent, the earliest time at which its tasks may be replaced.
    slots: BTreeMap<ObjectName, u64>,
    /// When this leader's term started. `None` until the first heartbeat report.
    leader_since_ms: Option<u64>,
    window_ms: u64,
    /// Agents that sent a recent heartbeat, but are still in phase Unreachable.
    returning: BTreeSet<ObjectName>,
    /// Agents that sent no recent heartbeat, but are still in phase Ready. Partition detection
    /// counts them, because partitioned agents time out one after another.
    missing_heartbeats: BTreeSet<ObjectName>,
    /// In-flight writes, each with the agent it concerns.
    in_flight: BTreeMap<ObjectRef, ObjectName>,
}

impl LostTaskReconciler {
    pub(super) fn new(agent_timeout_ms: u64) -> Self {
        Self {
            timers: LostAgentTimers::default(),
            rate_limiter: ReplacementRateLimiter::default(),
            slots: BTreeMap::new(),
            leader_since_ms: None,
            window_ms: HEARTBEAT_WINDOW_MS.min(agent_timeout_ms),
            returning: BTreeSet::new(),
            missing_heartbeats: BTreeSet::new(),
            in_flight: BTreeMap::new(),
        }
    }

    /// Marks an unreachable agent's tasks as lost once they are due for replacement, or reports why
    /// their replacement is deferred.
    fn reconcile_agent(
        &mut self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        detector: &mut Option<PartitionDetector>,
        now_ms: u64,
    ) -> Vec<ReconcileWrite> {
        let units = replacement_units(cache, agent).into_iter();
        let units = units.filter(|unit| !self.in_flight.contains_key(&unit.object_ref()));
        let (due, later): (Vec<ReplacementUnit<'_>>, Vec<ReplacementUnit<'_>>) =
            units.partition(|unit| unit.at_ms <= now_ms);
        let count: usize = due.iter().map(|unit| unit.tasks.len()).sum();
        let hold = match count {
            0 => None,
            count => self.replacement_delay(cache, agent, count, detector, now_ms),
        };
        let times = later.iter().map(|unit| unit.at_ms);
        let times = times.chain(hold.map(|hold| hold.until_ms(now_ms)));
        if let Some(at_ms) = times.min() {
            self.timers.schedule(&agent.name, at_ms.max(now_ms + 1));
        }
        let mut writes = Vec::new();
        if hold.is_none() {
            writes.extend(due.iter().map(|unit| mark_lost(agent, unit, now_ms)));
        }
        let agent_ref = object_ref(agent);
        if !self.in_flight.contains_key(&agent_ref) {
            writes.extend(hold::condition_write(agent, hold, now_ms));
        }
        let in_flight = writes.iter().map(|write| write.object.clone());
        self.in_flight
            .extend(in_flight.map(|about| (about, agent.name.clone())));
        writes
    }

    /// Returns the reason to defer replacing the agent's tasks, or `None` if they may be replaced
    /// now. `tasks` is the number that are due.
    fn replacement_delay(
        &mut self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        tasks: usize,
        detector: &mut Option<PartitionDetector>,
        now_ms: u64,
    ) -> Option<ReplacementDelay> {
        let led_ms = self
            .leader_since_ms
            .map(|since| now_ms.saturating_sub(since));
        let has_listened = led_ms.is_some_and(|led_ms| led_ms >= self.window_ms);
        if !has_listened || self.returning.contains(&agent.name) {
            return Some(ReplacementDelay::AwaitingHeartbeats);
        }
        let slot_ms = self.slots.remove(&agent.name);
        let detector =
            detector.get_or_insert_with(|| PartitionDetector::new(cache, &self.missing_heartbeats));
        if detector.is_partitioned(agent) {
            return Some(ReplacementDelay::Partition);
        }
        let slot_ms = slot_ms.unwrap_or_else(|| self.rate_limiter.reserve(tasks, now_ms));
        (slot_ms > now_ms).then(|| {
            self.slots.insert(agent.name.clone(), slot_ms);
            ReplacementDelay::RateLimited(slot_ms)
        })
    }
}

impl Reconciler for LostTaskReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now_ms: u64) {
        if let CacheChange::Agent(delta) = change {
            let name = &delta.latest().name;
            let silent = |agent: &&Arc<CachedAgent>| agent.phase == AgentPhase::Unreachable;
            if delta.new.as_ref().filter(silent).is_some() {
                self.timers.schedule(name, 0);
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
                self.timers.schedule(agent, 0);
            }
        }
    }

    fn handle_event(&mut self, event: &Event, cache: &ObjectCache, now_ms: u64) {
        let Event::Heartbeats(heartbeats) = event else {
            return;
        };
        self.leader_since_ms = Some(now_ms.saturating_sub(heartbeats.leading_ms));
        let recent = heartbeats.items.iter();
        let recent = recent.filter(|heartbeat| heartbeat.age_ms <= self.window_ms);
        let recent: HashMap<&str, u64> = recent
            .map(|heartbeat| (&*heartbeat.agent, now_ms.saturating_sub(heartbeat.age_ms)))
            .collect();
        self.returning.clear();
        self.missing_heartbeats.clear();
        for agent in cache.agents.iter() {
            let heartbeat_ms = recent.get(&*agent.name).copied();
            let noted = match agent.phase {
                AgentPhase::Unreachable if heartbeat_ms > Some(agent.since_ms) => {
                    &mut self.returning
                }
                AgentPhase::Ready if heartbeat_ms.is_none() => &mut self.missing_heartbeats,
                AgentPhase::Registering | AgentPhase::Ready | AgentPhase::Unreachable => continue,
            };
            noted.insert(agent.name.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let mut detector = None;
        while let Some(name) = self.timers.pop_expired(now_ms) {
            let agent = cluster.cache.agents.get(&name);
            if let Some(agent) = agent.filter(|agent| agent.phase == AgentPhase::Unreachable) {
                let writes = self.reconcile_agent(cluster.cache, agent, &mut detector, now_ms);
                result.writes.extend(writes);
            }
        }
        result.wake_ms = self.timers.next_ms();
        result
    }

    /// Schedules another check of the agent after any write result, since the agent's condition may
    /// have become outdated during the write. The check is delayed so that the cache can catch up.
    fn on_write_result(&mut self, about: &ObjectRef, _outcome: &WriteOutcome, now_ms: u64) {
        if let Some(agent) = self.in_flight.remove(about) {
            self.timers.schedule(&agent, now_ms + RETRY_DELAY_MS);
        }
    }
}

/// Returns the write that atomically marks all tasks of a replacement unit as lost. It fails if any
/// of the tasks changed, since a change may mean that the agent is reachable again.
fn mark_lost(agent: &CachedAgent, unit: &ReplacementUnit<'_>, now_ms: u64) -> ReconcileWrite {
    let operations = unit.tasks.iter().map(|task| {
        let body = json!({ "metadata": ops::task_preconditions(task), "status": lost_status(agent, task, now_ms) });
        ops::patch_status("tasks", &task.key, body)
    });
    ReconcileWrite {
        object: unit.object_ref(),
        operations: operations.collect(),
    }
}

fn lost_status(agent: &CachedAgent, task: &CachedTask, now_ms: u64) -> Value {
    let state = TaskState::Lost;
    let message = format!(
        "agent {} has been unreachable since {}; it will stop run {} if it returns",
        agent.name,
        ops::format_time(agent.since_ms),
        task.attempt.saturating_add(1)
    );
    json!({
        "state": state,
        "source": "Controller",
        "reason": AGENT_LOST,
        "message": message,
        "finishedAt": ops::format_micro_time(now_ms),
        "conditions": terminal_conditions(state, Some(AGENT_LOST), Some(&message), Some(&ops::condition_time(now_ms))),
    })
}
