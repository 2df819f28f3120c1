//! Agent liveness: sets each agent's phase from its heartbeats.
//!
//! Heartbeats are kept in the leader's memory, and only phase transitions are written. The timeout
//! counts from the last heartbeat or from the start of this leader's term, whichever is later. For an
//! agent that was silent under the previous leader, it continues from the recovery state. It takes
//! effect once most other agents have been heard after it, or have fallen silent too.
//!
//! An agent that shuts down together with its tasks sets its `Ready` condition to False with the
//! reason `Stopped`. It then becomes Unreachable immediately, until a new agent process sends a
//! heartbeat.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use manifests::codec;
use manifests::condition::{self, Condition};
use manifests::kinds::AgentPhase;
use manifests::kinds::agent::{FRAMEWORKS_NOTIFIED, TASKS_REPLACED};
use manifests::kinds::recovery::{HoldScope, unix_ms};
use manifests::wire::{HeartbeatAge, HeartbeatAges};
use serde_json::{Value, json};

use super::lost::withheld_condition;
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::{Effect, EventRecord, WriteOutcome};
use crate::event::Event;
use crate::model::{CachedAgent, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::recovery::{silent_after_ms, withholds_losses};
use crate::txn;

/// Heartbeat polling interval, well below any sensible agent timeout.
const POLL_INTERVAL_MS: u64 = 1_000;

/// Polling interval while a newly registered agent's first heartbeat is expected.
const FAST_POLL_INTERVAL_MS: u64 = 50;

/// How long to poll at the faster rate for a new agent.
const FAST_POLL_DURATION_MS: u64 = 10_000;

/// After reporting its shutdown, an agent may send one more heartbeat within this time. A later
/// heartbeat comes from a new agent process.
const FINAL_HEARTBEAT_MS: u64 = 2_000;

/// Reconciles agent phases from heartbeats.
#[derive(Debug)]
pub(super) struct AgentLivenessReconciler {
    timeout_ms: u64,
    /// Writes and Events queued since the last `reconcile` call.
    transitions: ReconcileResult,
    /// Agents with a phase write in flight.
    in_flight: BTreeSet<ObjectName>,
    /// Agents that are not Ready yet, each with the time at which it started to register.
    registering: BTreeMap<ObjectName, u64>,
    /// The boot id of each agent process that reported its shutdown.
    stopped: BTreeMap<ObjectName, String>,
    /// The current heartbeat polling interval.
    poll_ms: u64,
}

impl AgentLivenessReconciler {
    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            transitions: ReconcileResult::default(),
            in_flight: BTreeSet::new(),
            registering: BTreeMap::new(),
            stopped: BTreeMap::new(),
            poll_ms: POLL_INTERVAL_MS,
        }
    }

    /// Queues the phase transitions that this heartbeat report requires.
    fn apply_heartbeats(&mut self, cache: &ObjectCache, heartbeats: &HeartbeatAges, now_ms: u64) {
        let by_agent = heartbeats.items.iter();
        let by_agent: HashMap<&str, &HeartbeatAge> = by_agent
            .map(|heartbeat| (&*heartbeat.agent, heartbeat))
            .collect();
        for agent in cache.agents.iter() {
            let heartbeat = by_agent.get(&*agent.name).copied();
            let age_ms = heartbeat.map(|heartbeat| heartbeat.age_ms);
            let silence_ms =
                age_ms.unwrap_or_else(|| first_heartbeat_wait_ms(agent, heartbeats, now_ms));
            let silent = self.has_timed_out(cache, agent, silence_ms, now_ms);
            let next = if agent.is_stopped() {
                let returned =
                    heartbeat.is_some_and(|heartbeat| self.has_returned(agent, heartbeat, now_ms));
                transition_after_stop(agent.phase, returned && !silent)
            } else {
                // Only a silent agent needs the lookup.
                let used = silent && cache.tasks_on(&agent.name).next().is_some();
                transition(agent.phase, heartbeat.is_some(), silent, used)
            };
            if let Some(next) = next {
                let is_withheld = next == AgentPhase::Unreachable
                    && !agent.is_stopped()
                    && withholds_losses(cache);
                self.queue_transition(agent, next, is_withheld, now_ms);
            }
        }
    }

    /// `silence_ms` is how long this leader has received no heartbeat.
    fn has_timed_out(
        &self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        silence_ms: u64,
        now_ms: u64,
    ) -> bool {
        if silence_ms <= silent_after_ms(self.timeout_ms) {
            return false;
        }
        let recovery = &cache.recovery;
        let since_ms = recovery.silent_since.get(&*agent.name).map(unix_ms);
        let deadline_ms = since_ms
            .and_then(|ms| recovery.deadline_ms(HoldScope::Heartbeats, ms, self.timeout_ms));
        let own_ms = now_ms
            .saturating_add(self.timeout_ms)
            .saturating_sub(silence_ms);
        let at_ms = deadline_ms.map_or(own_ms, |at_ms| at_ms.min(own_ms));
        // The heartbeat that preceded a timeout does not end it.
        agent.phase == AgentPhase::Unreachable
            || cache.agent_contact.confirmed_ms(at_ms, now_ms) < now_ms
    }

    /// Queues a phase write, unless one for the agent is already in flight.
    fn queue_transition(
        &mut self,
        agent: &CachedAgent,
        next: AgentPhase,
        is_withheld: bool,
        now_ms: u64,
    ) {
        if self.in_flight.insert(agent.name.clone()) {
            self.transitions
                .writes
                .push(phase_write(agent, next, is_withheld, now_ms));
            self.transitions
                .records
                .push(phase_event(agent, next, self.timeout_ms));
        }
    }

    /// Whether this heartbeat comes from a new agent process, and not from the one that shut down.
    /// A new leader does not know the old process's boot id, so it decides by the time of the
    /// heartbeat.
    ///
    /// Current agents clear the `Stopped` condition on startup, but agents of release 59ace76 do
    /// not.
    fn has_returned(&self, agent: &CachedAgent, heartbeat: &HeartbeatAge, now_ms: u64) -> bool {
        let last = self.stopped.get(&agent.name);
        let heartbeat_ms = now_ms.saturating_sub(heartbeat.age_ms);
        last.is_some_and(|last| *last != heartbeat.boot_id)
            || heartbeat_ms > agent.since_ms.saturating_add(FINAL_HEARTBEAT_MS)
    }

    /// Marks an agent that reports its shutdown as Unreachable, so that it gets no more tasks.
    fn handle_shutdown(&mut self, agent: &CachedAgent, now_ms: u64) {
        if !agent.is_stopped() {
            self.stopped.remove(&agent.name);
        } else if let Some(next) = transition_after_stop(agent.phase, false) {
            let last = agent.boot_id.clone().unwrap_or_default();
            self.stopped.insert(agent.name.clone(), last);
            self.queue_transition(agent, next, false, now_ms);
        }
    }

    /// Returns the heartbeat polling interval, and the time at which fast polling ends if it is
    /// active. Polling is faster while an agent registers, so that the agent becomes Ready
    /// promptly.
    fn poll_interval(&self, cache: &ObjectCache, now_ms: u64) -> (u64, Option<u64>) {
        let ends = self.registering.values();
        let ends = ends.map(|since_ms| since_ms.saturating_add(FAST_POLL_DURATION_MS));
        let Some(end_ms) = ends.filter(|end_ms| now_ms < *end_ms).max() else {
            return (POLL_INTERVAL_MS, None);
        };
        // Each response lists all agents, so poll less often in large clusters.
        let agents = u64::try_from(cache.agents.len()).unwrap_or(u64::MAX);
        let interval_ms = FAST_POLL_INTERVAL_MS.saturating_add(agents / 20);
        (interval_ms.min(POLL_INTERVAL_MS), Some(end_ms))
    }
}

impl Reconciler for AgentLivenessReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, now_ms: u64) {
        let CacheChange::Agent(delta) = change else {
            return;
        };
        self.registering.remove(&delta.latest().name);
        match &delta.new {
            Some(agent) => self.handle_shutdown(agent, now_ms),
            None => _ = self.stopped.remove(&delta.latest().name),
        }
        if let Some(agent) = &delta.new
            && agent.phase == AgentPhase::Registering
        {
            // The creation time may come from a clock that was ahead.
            let since_ms = agent.meta.created_ms.min(now_ms);
            self.registering.insert(agent.name.clone(), since_ms);
        }
    }

    fn handle_event(&mut self, event: &Event, cache: &ObjectCache, now_ms: u64) {
        if let Event::Heartbeats(heartbeats) = event {
            self.apply_heartbeats(cache, heartbeats, now_ms);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = std::mem::take(&mut self.transitions);
        let (poll_ms, until_ms) = self.poll_interval(cluster.cache, now_ms);
        if std::mem::replace(&mut self.poll_ms, poll_ms) != poll_ms {
            result.effects.push(Effect::SetHeartbeatInterval(poll_ms));
        }
        result.wake_ms = until_ms;
        result
    }

    /// After a rejection, the next heartbeat report triggers a retry.
    fn on_write_result(&mut self, about: &ObjectRef, _outcome: &WriteOutcome, _now_ms: u64) {
        self.in_flight.remove(&about.key.name);
    }
}

/// Returns how long this leader has waited for an agent's first heartbeat.
fn first_heartbeat_wait_ms(agent: &CachedAgent, heartbeats: &HeartbeatAges, now_ms: u64) -> u64 {
    match agent.phase {
        AgentPhase::Registering => {
            let age_ms = now_ms.saturating_sub(agent.meta.created_ms);
            heartbeats.leading_ms.min(age_ms)
        }
        AgentPhase::Ready | AgentPhase::Unreachable => heartbeats.leading_ms,
    }
}

/// Returns the next phase, if it changes. `used` says whether tasks are bound to the agent.
fn transition(
    phase: AgentPhase,
    has_heartbeat: bool,
    silent: bool,
    used: bool,
) -> Option<AgentPhase> {
    match phase {
        // Registering → Ready: first heartbeat.
        AgentPhase::Registering if has_heartbeat && !silent => Some(AgentPhase::Ready),
        // Registering → Unreachable: this Agent object replaced an earlier one, and no agent
        // process reports on the earlier one's tasks. If it has no tasks, an agent that never sends
        // a heartbeat stays Registering.
        AgentPhase::Registering => (silent && used).then_some(AgentPhase::Unreachable),
        // Ready → Unreachable: heartbeat timeout.
        AgentPhase::Ready => silent.then_some(AgentPhase::Unreachable),
        // Unreachable → Ready: heartbeats resumed.
        AgentPhase::Unreachable => (has_heartbeat && !silent).then_some(AgentPhase::Ready),
    }
}

/// Like `transition`, for an agent that reported its shutdown. `returned` says whether a new
/// process sent a heartbeat.
fn transition_after_stop(phase: AgentPhase, returned: bool) -> Option<AgentPhase> {
    match phase {
        // Registering, Ready → Unreachable: the agent has shut down and accepts no more tasks.
        AgentPhase::Registering | AgentPhase::Ready => Some(AgentPhase::Unreachable),
        // Unreachable → Ready: a new process sent a heartbeat.
        AgentPhase::Unreachable => returned.then_some(AgentPhase::Ready),
    }
}

fn phase_write(
    agent: &CachedAgent,
    phase: AgentPhase,
    is_withheld: bool,
    now_ms: u64,
) -> ReconcileWrite {
    let (status, reason) = match phase {
        AgentPhase::Ready => ("True", "Heartbeat"),
        AgentPhase::Unreachable => ("Unknown", "HeartbeatLost"),
        AgentPhase::Registering => ("False", "Registering"),
    };
    let mut conditions = agent.conditions.clone();
    conditions.retain(|known| ![TASKS_REPLACED, FRAMEWORKS_NOTIFIED].contains(&&*known.kind));
    let ready = Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: None,
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now_ms))).ok(),
    };
    // Keep the `Stopped` condition that the agent wrote, until the agent is Ready again.
    if phase == AgentPhase::Ready || !agent.is_stopped() {
        condition::set(&mut conditions, ready);
    }
    conditions.extend(is_withheld.then(|| withheld_condition(now_ms)));
    let status =
        json!({ "phase": phase, "since": txn::format_time(now_ms), "conditions": conditions });
    ReconcileWrite::status_if_unchanged(agent, &status)
}

fn phase_event(agent: &CachedAgent, phase: AgentPhase, silence_ms: u64) -> EventRecord {
    let (warning, reason, message) = match phase {
        AgentPhase::Ready => (
            false,
            "AgentReady",
            "the agent is sending heartbeats".to_owned(),
        ),
        AgentPhase::Unreachable if agent.is_stopped() => (
            false,
            "AgentStopped",
            "the agent has stopped, and its tasks with it".to_owned(),
        ),
        AgentPhase::Unreachable => (
            true,
            "AgentUnreachable",
            format!("no heartbeat for {} s", silence_ms / 1_000),
        ),
        AgentPhase::Registering => (
            false,
            "AgentRegistering",
            "the agent is registering".to_owned(),
        ),
    };
    EventRecord {
        kind: "Agent",
        namespace: String::new(),
        name: agent.name.to_string(),
        uid: agent.meta.uid.clone(),
        framework: None,
        warning,
        reason,
        message,
    }
}

#[cfg(test)]
mod tests;
