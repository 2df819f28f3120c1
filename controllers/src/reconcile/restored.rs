//! `RestoreGate`: suspends placement after a restore from backup. The restored state is older than
//! the agents' state, so a task that is pending in the backup may already be running on an agent.
//! No task is placed until every ready agent has reported its runs, or `--agent-timeout` expires.

use manifests::explain::{Cause, Explanation, Refused};
use manifests::kinds::AgentPhase;
use manifests::wire::HeartbeatAges;

use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;
use crate::ops;

/// Maximum agents named in an explanation.
const EXAMPLES_MAX: usize = 3;

/// Suspends placement after a restore, and tracks the agents that have not reported their runs to
/// the restored cluster.
#[derive(Debug)]
pub(crate) struct RestoreGate {
    timeout_ms: u64,
    /// The id of the cluster that these controllers manage. `None` until the server reports it, and
    /// empty if the server has no id.
    cluster: Option<String>,
    /// The time at which placement resumes even if some agents have not reported. `None` before the
    /// first call of `update`.
    until_ms: Option<u64>,
    /// The agents that placement waits for.
    awaited: Vec<ObjectName>,
    /// Whether placement has resumed. This leader never suspends it again.
    has_resumed: bool,
}

impl RestoreGate {
    /// Creates a gate that waits for at most the agent timeout.
    #[must_use]
    pub(crate) const fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            cluster: None,
            until_ms: None,
            awaited: Vec::new(),
            has_resumed: false,
        }
    }

    /// Records the cluster id from a heartbeat report.
    pub(crate) fn observe_heartbeats(&mut self, heartbeats: &HeartbeatAges) {
        self.cluster
            .get_or_insert_with(|| heartbeats.cluster.clone());
    }

    /// Updates the set of agents that placement waits for. The cache must already have listed every
    /// kind.
    pub(crate) fn update(&mut self, cache: &ObjectCache, now_ms: u64) {
        if self.has_resumed {
            return;
        }
        let until_ms = now_ms.saturating_add(self.timeout_ms);
        let until_ms = *self.until_ms.get_or_insert(until_ms);
        let awaited = cache.agents.iter().filter(|agent| self.awaits(agent));
        self.awaited = awaited.map(|agent| agent.name.clone()).collect();
        self.has_resumed = self.awaited.is_empty() || now_ms >= until_ms;
    }

    /// Whether placement must wait for the agent, because the agent last reported its runs under a
    /// different cluster id. While the current cluster id is unknown, the ids are assumed to
    /// differ.
    fn awaits(&self, agent: &CachedAgent) -> bool {
        let (Some(reported_to), AgentPhase::Ready) = (&agent.cluster, agent.phase) else {
            return false;
        };
        match &self.cluster {
            Some(cluster) => !cluster.is_empty() && cluster != reported_to,
            None => true,
        }
    }

    /// Returns the latest time at which placement resumes, or `None` if placement is not suspended.
    #[must_use]
    pub(crate) fn until_ms(&self) -> Option<u64> {
        self.until_ms.filter(|_| !self.has_resumed)
    }

    /// Returns why placement is suspended, or `None` if it is not.
    #[must_use]
    pub(crate) fn obstacle(&self) -> Option<Explanation> {
        let until_ms = self.until_ms()?;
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
        let names = examples.join(", ");
        let detail = format!(
            "the cluster was restored, and it may already be running on {names}{more}: no report \
             of the runs there yet"
        );
        let refused = Refused {
            agents: u32::try_from(self.awaited.len()).unwrap_or(u32::MAX),
            examples,
            cause: Cause::AgentNotReady,
            detail: detail.clone(),
        };
        Some(Explanation {
            summary: detail,
            waits_for: Some(format!(
                "their reports, until {} at the latest",
                ops::format_time(until_ms)
            )),
            refusals: vec![refused],
            ..Explanation::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use manifests::kinds::{self, AgentSpec, AgentStatus};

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
                0,
            );
        }
        cache
    }

    fn heartbeats(cluster: &str) -> HeartbeatAges {
        HeartbeatAges {
            cluster: cluster.to_owned(),
            ..HeartbeatAges::default()
        }
    }

    #[test]
    fn only_ready_agents_of_another_cluster_are_awaited() {
        use AgentPhase::{Ready, Registering, Unreachable};
        let table: [(&[Known], Option<&str>, bool); 9] = [
            (&[], None, false),
            (&[(Ready, None)], None, false),
            (&[(Ready, Some("1"))], None, true),
            (&[(Ready, Some("1"))], Some(""), false),
            (&[(Ready, Some("1"))], Some("1"), false),
            (&[(Ready, Some("1"))], Some("2"), true),
            (&[(Unreachable, Some("1"))], Some("2"), false),
            (&[(Registering, None)], Some("2"), false),
            (&[(Ready, Some("2")), (Ready, Some("1"))], Some("2"), true),
        ];
        for (agents, cluster, waits) in table {
            let mut restored = RestoreGate::new(5_000);
            if let Some(cluster) = cluster {
                restored.observe_heartbeats(&heartbeats(cluster));
            }
            restored.update(&cache(agents), 1_000);
            assert_eq!(
                restored.obstacle().is_some(),
                waits,
                "{agents:?} {cluster:?}"
            );
        }
    }

    #[test]
    fn gate_times_out_and_never_suspends_again() {
        let strange = cache(&[(AgentPhase::Ready, Some("1"))]);
        let mut restored = RestoreGate::new(5_000);
        restored.observe_heartbeats(&heartbeats("2"));
        restored.update(&strange, 1_000);
        let reason = restored.obstacle().unwrap();
        assert!(reason.summary.contains("n0"), "{reason:?}");
        restored.update(&strange, 5_999);
        assert_eq!(restored.until_ms(), Some(6_000));
        restored.update(&strange, 6_000);
        assert_eq!(restored.obstacle(), None);
        restored.update(&strange, 7_000);
        assert_eq!(restored.until_ms(), None);
    }
}
