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
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::agent::{FRAMEWORKS_NOTIFIED, TASKS_REPLACED};
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::wire::{HeartbeatAge, HeartbeatAges};

use super::lost::withheld_condition;
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::{Effect, EventRecord, WriteOutcome};
use crate::event::Event;
use crate::model::{CachedAgent, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::recovery::{silent_after, withholds_losses};
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// Heartbeat polling interval, well below any sensible agent timeout.
const POLL_INTERVAL: Span = Span::from_secs(1);

/// Polling interval while a newly registered agent's first heartbeat is expected.
const FAST_POLL_INTERVAL: Span = Span::from_ms(50);

/// How long to poll at the faster rate for a new agent.
const FAST_POLL_DURATION: Span = Span::from_secs(10);

/// After reporting its shutdown, an agent may send one more heartbeat within this time. A later
/// heartbeat comes from a new agent process.
const FINAL_HEARTBEAT: Span = Span::from_secs(2);

/// Reconciles agent phases from heartbeats.
#[derive(Debug)]
pub(super) struct AgentLivenessReconciler {
    timeout: Span,
    /// Writes and Events queued since the last `reconcile` call.
    transitions: ReconcileResult,
    /// Agents with a phase write in flight.
    in_flight: BTreeSet<ObjectName>,
    /// Agents that are not Ready yet, each with the time at which it started to register.
    registering: BTreeMap<ObjectName, UnixMillis>,
    /// The boot id of each agent process that reported its shutdown.
    stopped: BTreeMap<ObjectName, String>,
    /// The current heartbeat polling interval.
    poll_interval: Span,
}

impl AgentLivenessReconciler {
    pub(super) fn new(timeout: Span) -> Self {
        Self {
            timeout,
            transitions: ReconcileResult::default(),
            in_flight: BTreeSet::new(),
            registering: BTreeMap::new(),
            stopped: BTreeMap::new(),
            poll_interval: POLL_INTERVAL,
        }
    }

    /// Queues the phase transitions that this heartbeat report requires.
    fn apply_heartbeats(
        &mut self,
        cache: &ObjectCache,
        heartbeats: &HeartbeatAges,
        now: UnixMillis,
    ) {
        let by_agent = heartbeats.items.iter();
        let by_agent: HashMap<&str, &HeartbeatAge> = by_agent
            .map(|heartbeat| (&*heartbeat.agent, heartbeat))
            .collect();
        for agent in cache.agents.iter() {
            let heartbeat = by_agent.get(&*agent.name).copied();
            let age = heartbeat.map(|heartbeat| Span::from_ms(heartbeat.age_ms));
            let silence = age.unwrap_or_else(|| first_heartbeat_wait(agent, heartbeats, now));
            let silent = self.has_timed_out(cache, agent, silence, now);
            let next = if agent.is_stopped() {
                let returned =
                    heartbeat.is_some_and(|heartbeat| self.has_returned(agent, heartbeat, now));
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
                self.queue_transition(agent, next, is_withheld, now);
            }
        }
    }

    /// `silence` is how long this leader has received no heartbeat.
    fn has_timed_out(
        &self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        silence: Span,
        now: UnixMillis,
    ) -> bool {
        if silence <= silent_after(self.timeout) {
            return false;
        }
        let recovery = &cache.recovery;
        let since = recovery
            .silent_since
            .get(&*agent.name)
            .map(UnixMillis::from);
        let deadline =
            since.and_then(|since| recovery.deadline(HoldScope::Heartbeats, since, self.timeout));
        let own = now.saturating_add(self.timeout).saturating_sub(silence);
        let at = deadline.map_or(own, |at| at.min(own));
        // The heartbeat that preceded a timeout does not end it.
        agent.phase == AgentPhase::Unreachable || cache.agent_contact.confirmed_at(at, now) < now
    }

    /// Queues a phase write, unless one for the agent is already in flight.
    fn queue_transition(
        &mut self,
        agent: &CachedAgent,
        next: AgentPhase,
        is_withheld: bool,
        now: UnixMillis,
    ) {
        if self.in_flight.insert(agent.name.clone()) {
            self.transitions
                .writes
                .push(phase_write(agent, next, is_withheld, now));
            self.transitions
                .records
                .push(phase_event(agent, next, self.timeout));
        }
    }

    /// Whether this heartbeat comes from a new agent process, and not from the one that shut down.
    /// A new leader does not know the old process's boot id, so it decides by the time of the
    /// heartbeat.
    ///
    /// An agent clears the `Stopped` condition at its start, but a restored snapshot can bring it back.
    fn has_returned(&self, agent: &CachedAgent, heartbeat: &HeartbeatAge, now: UnixMillis) -> bool {
        let last = self.stopped.get(&agent.name);
        let heartbeat_at = now.saturating_sub(Span::from_ms(heartbeat.age_ms));
        last.is_some_and(|last| *last != heartbeat.boot_id)
            || heartbeat_at > agent.since.saturating_add(FINAL_HEARTBEAT)
    }

    /// Marks an agent that reports its shutdown as Unreachable, so that it gets no more tasks.
    fn handle_shutdown(&mut self, agent: &CachedAgent, now: UnixMillis) {
        if !agent.is_stopped() {
            self.stopped.remove(&agent.name);
        } else if let Some(next) = transition_after_stop(agent.phase, false) {
            let last = agent.boot_id.clone().unwrap_or_default();
            self.stopped.insert(agent.name.clone(), last);
            self.queue_transition(agent, next, false, now);
        }
    }

    /// Returns the heartbeat polling interval, and the time at which fast polling ends if it is
    /// active. Polling is faster while an agent registers, so that the agent becomes Ready
    /// promptly.
    fn poll_interval(&self, cache: &ObjectCache, now: UnixMillis) -> (Span, Option<UnixMillis>) {
        let ends = self.registering.values();
        let ends = ends.map(|since| since.saturating_add(FAST_POLL_DURATION));
        let Some(end) = ends.filter(|end| now < *end).max() else {
            return (POLL_INTERVAL, None);
        };
        // Each response lists all agents, so poll less often in large clusters.
        let agents = u64::try_from(cache.agents.len()).unwrap_or(u64::MAX);
        let interval = FAST_POLL_INTERVAL.saturating_add(Span::from_ms(agents / 20));
        (interval.min(POLL_INTERVAL), Some(end))
    }
}

impl Reconciler for AgentLivenessReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, now: UnixMillis) {
        let CacheChange::Agent(delta) = change else {
            return;
        };
        self.registering.remove(&delta.latest().name);
        match &delta.new {
            Some(agent) => self.handle_shutdown(agent, now),
            None => _ = self.stopped.remove(&delta.latest().name),
        }
        if let Some(agent) = &delta.new
            && agent.phase == AgentPhase::Registering
        {
            // The creation time may come from a clock that was ahead.
            let since = agent.meta.created_at.min(now);
            self.registering.insert(agent.name.clone(), since);
        }
    }

    fn handle_event(&mut self, event: &Event, cache: &ObjectCache, now: UnixMillis) {
        if let Event::Heartbeats(heartbeats) = event {
            self.apply_heartbeats(cache, heartbeats, now);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = std::mem::take(&mut self.transitions);
        let (poll_interval, until) = self.poll_interval(cluster.cache, now);
        if std::mem::replace(&mut self.poll_interval, poll_interval) != poll_interval {
            result
                .effects
                .push(Effect::SetHeartbeatInterval(poll_interval));
        }
        result.wake_at = until;
        result
    }

    /// After a rejection, the next heartbeat report triggers a retry.
    fn on_write_result(&mut self, about: &ObjectRef, _outcome: &WriteOutcome, _now: UnixMillis) {
        self.in_flight.remove(&about.key.name);
    }
}

/// Returns how long this leader has waited for an agent's first heartbeat.
fn first_heartbeat_wait(agent: &CachedAgent, heartbeats: &HeartbeatAges, now: UnixMillis) -> Span {
    match agent.phase {
        AgentPhase::Registering => {
            let age = now.saturating_since(agent.meta.created_at);
            Span::from_ms(heartbeats.leading_ms).min(age)
        }
        AgentPhase::Ready | AgentPhase::Unreachable => Span::from_ms(heartbeats.leading_ms),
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

/// Whether only an unreachable agent has this condition.
fn is_about_loss(condition: &Condition) -> bool {
    [TASKS_REPLACED, FRAMEWORKS_NOTIFIED].contains(&&*condition.kind)
}

fn phase_write(
    agent: &CachedAgent,
    phase: AgentPhase,
    is_withheld: bool,
    now: UnixMillis,
) -> ReconcileWrite {
    let (status, reason) = match phase {
        AgentPhase::Ready => ("True", "Heartbeat"),
        AgentPhase::Unreachable => ("Unknown", "HeartbeatLost"),
        AgentPhase::Registering => ("False", "Registering"),
    };
    let mut conditions = agent.conditions.clone();
    conditions.retain(|known| !is_about_loss(known));
    let ready = Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: None,
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now))).ok(),
    };
    // Keep the `Stopped` condition that the agent wrote, until the agent is Ready again.
    if phase == AgentPhase::Ready || !agent.is_stopped() {
        condition::set(&mut conditions, ready);
    }
    conditions.extend(is_withheld.then(|| withheld_condition(now)));
    let status =
        json!({ "phase": phase, "since": txn::format_time(now), "conditions": conditions });
    ReconcileWrite::status_if_unchanged(agent, &status)
}

fn phase_event(agent: &CachedAgent, phase: AgentPhase, silence: Span) -> EventRecord {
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
            format!("no heartbeat for {} s", silence.as_secs()),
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
