//! `PartitionDetector`: distinguishes lost hosts from a network partition between the agents and
//! the servers.

use std::collections::BTreeSet;

use manifests::kinds::AgentPhase;

use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;

/// Agents that became unreachable within this window count as one incident. This excludes agents
/// that were lost long ago and never deleted.
const INCIDENT_WINDOW_MS: u64 = 600_000;

/// Data for detecting a partition: the number of ready agents, and the times at which the other
/// agents became unreachable.
#[derive(Debug)]
pub(super) struct PartitionDetector {
    ready: usize,
    /// The times at which agents became unreachable, in ascending order.
    unreachable_since_ms: Vec<u64>,
}

impl PartitionDetector {
    /// Counts the ready and unreachable agents, ignoring agents that reported their shutdown, and
    /// borrowed ones, which are expected to be lost together.
    /// Agents in `missing_heartbeats` count as unreachable, although their phase is still Ready.
    pub(super) fn new(cache: &ObjectCache, missing_heartbeats: &BTreeSet<ObjectName>) -> Self {
        let (mut ready, mut unreachable_since_ms) = (0, Vec::new());
        for agent in cache
            .agents
            .iter()
            .filter(|agent| !agent.is_stopped() && !agent.is_borrowed())
        {
            match agent.phase {
                AgentPhase::Registering => {}
                AgentPhase::Ready if missing_heartbeats.contains(&agent.name) => {
                    unreachable_since_ms.push(u64::MAX)
                }
                AgentPhase::Ready => ready += 1,
                AgentPhase::Unreachable => unreachable_since_ms.push(agent.since_ms),
            }
        }
        unreachable_since_ms.sort_unstable();
        Self {
            ready,
            unreachable_since_ms,
        }
    }

    /// Whether more than half of the agents became unreachable around the same time as `agent`.
    /// That suggests a network partition instead of host failures.
    pub(super) fn is_partitioned(&self, agent: &CachedAgent) -> bool {
        let from_ms = agent.since_ms.saturating_sub(INCIDENT_WINDOW_MS);
        let before = self
            .unreachable_since_ms
            .partition_point(|since_ms| *since_ms < from_ms);
        !agent.is_borrowed() && self.unreachable_since_ms.len() - before > self.ready
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};

    /// One agent per word: `r` is Ready, `q` is Ready without a recent heartbeat, and a number is
    /// unreachable since that minute.
    fn cache(agents: &str) -> ObjectCache {
        let mut cache = ObjectCache::default();
        for (index, word) in agents.split(' ').enumerate() {
            let status = match word.parse::<i64>() {
                Ok(minutes) => {
                    let since = jiff::Timestamp::from_second(minutes * 60).unwrap();
                    json!({ "phase": "Unreachable", "since": since.to_string() })
                }
                Err(_ready) => json!({ "phase": "Ready" }),
            };
            let name = format!("n{index}");
            let agent = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Agent",
                "metadata": { "name": name }, "spec": {}, "status": status,
            });
            let seen = WatchedEvent::read("agents", ListWatchEvent::Item(Box::new(&agent)));
            cache.apply(seen.unwrap().unwrap(), u64::MAX);
        }
        cache
    }

    #[test]
    fn a_majority_of_unreachable_agents_is_a_partition() {
        // The check is for the first agent.
        let table = [
            ("60 r", false),
            ("60 61 r", true),
            ("60 61 r r", false),
            ("60 61 62 r r", true),
            ("60 52 r", true),
            ("60 10 20 30 r", false),
            ("60", true),
            // The first agent of a partition to time out; the others will follow shortly.
            ("60 q r", true),
            ("60 q r r", false),
            ("60 10 q r r", false),
        ];
        for (agents, cut) in table {
            let world = cache(agents);
            let words = agents.split(' ').enumerate();
            let quiet = words.filter(|(_, word)| *word == "q");
            let quiet: BTreeSet<ObjectName> = quiet
                .map(|(index, _)| ObjectName::from(format!("n{index}")))
                .collect();
            let counts = PartitionDetector::new(&world, &quiet);
            let first = world.agents.get("n0").unwrap();
            assert_eq!(counts.is_partitioned(first), cut, "{agents}");
        }
    }
}
