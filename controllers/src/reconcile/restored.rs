//! `RestoreGate`: suspends placement after a restore from backup. The restored state is older than
//! the agents' state, so a task that is pending in the backup may already be running on an agent.
//! No task is placed until every agent has sent its inventory, or `--agent-timeout` expires.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use stoa_manifests::duration::Span;
use stoa_manifests::explain::{Cause, Explanation, Refused};
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::recovery::{HoldScope, RestoreProgress};
use stoa_manifests::wire::HeartbeatAges;

use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;
use crate::recovery::silent_after;
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// Maximum agents named in an explanation.
const EXAMPLES_MAX: usize = 3;

/// Advances `cache.recovery.restore`, which the server has set before the controllers started.
#[derive(Debug, Default)]
pub(crate) struct RestoreGate {
    timeout: Span,
    has_heartbeat: bool,
    is_closed: bool,
    /// When placement resumes if nothing changes. `None` until an agent has reached the cluster.
    until: Option<UnixMillis>,
    /// The agents that placement waits for.
    awaited: Vec<ObjectName>,
}

impl RestoreGate {
    /// Creates a gate that waits for at most the agent timeout.
    #[must_use]
    pub(crate) fn new(timeout: Span) -> Self {
        Self {
            timeout,
            ..Self::default()
        }
    }

    pub(crate) const fn observe_heartbeats(&mut self, heartbeats: &HeartbeatAges) {
        self.has_heartbeat = !heartbeats.items.is_empty();
    }

    /// Updates the set of agents that placement waits for. The cache must already have listed every
    /// kind.
    pub(crate) fn update(&mut self, cache: &mut ObjectCache, now: UnixMillis) {
        let recovery = &cache.recovery;
        let Some(mut restore) = recovery
            .restore
            .clone()
            .filter(|restore| restore.resumed_at.is_none())
        else {
            return;
        };
        let timestamp = MicroTime(txn::timestamp(now));
        let unreported = cache
            .agents
            .iter()
            .filter(|agent| agent.cluster != recovery.cluster);
        let awaited = unreported.filter(|agent| may_report(agent, &restore));
        self.awaited = awaited.map(|agent| agent.name.clone()).collect();
        // The servers may run for long before the agents can reach them.
        if self.has_heartbeat || self.awaited.is_empty() {
            restore.first_heartbeat_at.get_or_insert(timestamp.clone());
        }
        // Agents that the snapshot does not know get the time to register.
        let wait = if self.awaited.is_empty() {
            silent_after(self.timeout)
        } else {
            self.timeout
        };
        let since = restore.first_heartbeat_at.as_ref().map(UnixMillis::from);
        self.until = since.map(|since| recovery.after_outages(HoldScope::Heartbeats, since, wait));
        self.is_closed = self.until.take_if(|until| *until <= now).is_none();
        restore.resumed_at = (!self.is_closed).then_some(timestamp);
        cache.recovery.restore = Some(restore);
    }

    /// Whether placement is suspended.
    pub(crate) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns when placement resumes, if it is suspended and that time is known.
    #[must_use]
    pub(crate) const fn until(&self) -> Option<UnixMillis> {
        self.until
    }

    /// Returns why placement is suspended, or `None` if it is not.
    #[must_use]
    pub(crate) fn obstacle(&self) -> Option<Explanation> {
        self.is_closed.then_some(())?;
        let examples: Vec<String> = self
            .awaited
            .iter()
            .take(EXAMPLES_MAX)
            .map(ToString::to_string)
            .collect();
        let more = self.awaited.len().saturating_sub(examples.len());
        let more = match more {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let names = if examples.is_empty() {
            "an agent that is newer than the snapshot".to_owned()
        } else {
            examples.join(", ")
        };
        let until = self
            .until
            .map(|until| format!(", until {}", txn::format_time(until)));
        let detail = format!(
            "the cluster was restored, and it may already be running on {names}{more}: no report \
             of the runs there yet"
        );
        let refused = Refused {
            agents: u32::try_from(self.awaited.len()).unwrap_or(u32::MAX),
            examples,
            cause: Cause::AwaitingReports,
            detail: detail.clone(),
        };
        Some(Explanation {
            summary: detail,
            waits_for: Some(format!("their reports{}", until.unwrap_or_default())),
            refusals: vec![refused],
            ..Explanation::default()
        })
    }
}

/// Whether the agent's host was up when the snapshot was taken, or has been since.
fn may_report(agent: &CachedAgent, restore: &RestoreProgress) -> bool {
    match agent.phase {
        AgentPhase::Ready => true,
        AgentPhase::Registering => agent.boot_id.is_some(),
        AgentPhase::Unreachable => agent.since > UnixMillis::from(&restore.at),
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::{self, AgentSpec, AgentStatus};

    use super::*;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};

    /// Builds a cache from each agent's phase and the cluster that it reported its runs to.
    type Known = (AgentPhase, Option<&'static str>);

    fn cache(agents: &[Known]) -> ObjectCache {
        let mut cache = ObjectCache::default();
        for (n, (phase, cluster)) in agents.iter().enumerate() {
            let mut agent = kinds::Agent::new(&format!("n{n}"), AgentSpec::default());
            agent.status = Some(AgentStatus {
                phase: *phase,
                cluster: cluster.map(str::to_owned),
                ..AgentStatus::default()
            });
            cache.apply(
                WatchedEvent::Agent(ListWatchEvent::Item(Box::new(agent))),
                UnixMillis::EPOCH,
            );
        }
        cache.recovery.cluster = Some("2".to_owned());
        cache.recovery.restore = Some(RestoreProgress {
            at: MicroTime(txn::timestamp(0)),
            first_heartbeat_at: None,
            resumed_at: None,
        });
        cache
    }

    fn heard_gate() -> RestoreGate {
        RestoreGate {
            has_heartbeat: true,
            ..RestoreGate::new(Span::from_secs(75))
        }
    }

    #[test]
    fn only_ready_agents_of_another_cluster_are_awaited() {
        use AgentPhase::{Ready, Registering, Unreachable};
        let table: [(&[Known], u64); 7] = [
            (&[], 8_000),
            (&[(Ready, None)], 75_000),
            (&[(Ready, Some("2"))], 8_000),
            (&[(Ready, Some("1"))], 75_000),
            (&[(Unreachable, Some("1"))], 8_000),
            (&[(Registering, None)], 8_000),
            (&[(Ready, Some("2")), (Ready, Some("1"))], 75_000),
        ];
        for (agents, until_ms) in table {
            let mut gate = heard_gate();
            gate.update(&mut cache(agents), UnixMillis::EPOCH);
            assert_eq!(
                gate.until(),
                Some(UnixMillis::from_ms(until_ms)),
                "{agents:?}"
            );
        }
    }

    #[test]
    fn gate_times_out_and_never_suspends_again() {
        let mut cache = cache(&[(AgentPhase::Ready, Some("1"))]);
        let mut unheard = RestoreGate::new(Span::from_secs(75));
        unheard.update(&mut cache, UnixMillis::EPOCH);
        let reason = unheard.obstacle().unwrap();
        assert!(reason.summary.contains("n0"), "{reason:?}");
        // Each step has a new leader.
        for (now_ms, is_closed) in [
            (100_000, true),
            (174_999, true),
            (175_000, false),
            (176_000, false),
        ] {
            let mut gate = heard_gate();
            gate.update(&mut cache, UnixMillis::from_ms(now_ms));
            assert_eq!(gate.is_closed(), is_closed, "{now_ms}");
            assert_eq!(cache.recovery.awaits_inventories(), is_closed);
        }
    }
}
