//! The time of each agent's last heartbeat. It is kept only in the leader's memory: heartbeats are
//! too frequent for the Raft log, which records only the state changes that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use manifests::wire::{HeartbeatAge, HeartbeatAges, RoutingProgress};
use serde::{Deserialize, Serialize};

/// Maximum number of agents in the table. Each needs a certificate, so no real cluster has this
/// many.
const AGENTS_MAX: usize = 200_000;

/// The leader's controllers read the ages every second. After a longer gap, this replica was
/// partitioned or not running, and could not have received heartbeats.
const GAP_MS_MAX: u64 = 5_000;

/// A new leader has heard from every live agent after this time: a heartbeat interval, and a margin.
const ROUTING_KNOWN_AFTER_MS: u64 = 4_500;

/// An agent that has not reported its routing revision for this long no longer holds others back.
const ROUTING_EXPIRY_MS: u64 = 10_000;

/// A request from another replica to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LeaderRequest {
    /// An agent's heartbeat.
    #[serde(rename_all = "camelCase")]
    Beat {
        /// Its name.
        agent: String,
        /// The `bootId` it sent.
        boot_id: String,
        /// The `routingRevision` it sent. If it is set, the response is a [`RoutingProgress`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        routing_revision: Option<u64>,
    },
    /// Requests the ages of all heartbeats.
    Ages,
}

/// The heartbeats received during one leadership epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeats {
    epoch: u64,
    since_ms: u64,
    /// When the table was last updated or read.
    used_ms: u64,
    last: BTreeMap<String, (u64, String)>,
    /// The routing revision of each agent that serves Services, and when it was reported.
    routing: BTreeMap<String, (u64, u64)>,
    /// The same agents, the slowest first.
    by_revision: BTreeSet<(u64, String)>,
}

impl Heartbeats {
    /// Call this before each use. It clears the table when a new leadership epoch starts, because
    /// older heartbeats are stale. It also clears it after a partition within one epoch, so that
    /// agents are not penalized for heartbeats that could not be received. `now_ms` comes from any
    /// monotonic clock.
    pub(crate) fn reset_if_stale(&mut self, epoch: u64, now_ms: u64) {
        if self.epoch != epoch || now_ms.saturating_sub(self.used_ms) > GAP_MS_MAX {
            *self = Self {
                epoch,
                since_ms: now_ms,
                ..Self::default()
            };
        }
        self.used_ms = self.used_ms.max(now_ms);
    }

    /// Records a heartbeat.
    pub(crate) fn record(&mut self, agent: &str, boot_id: &str, now_ms: u64) {
        if self.last.len() < AGENTS_MAX || self.last.contains_key(agent) {
            self.last
                .insert(agent.to_owned(), (now_ms, boot_id.to_owned()));
        }
    }

    /// Records the routing revision of an agent whose heartbeat was just recorded. Returns the
    /// progress of all agents.
    pub(crate) fn record_routing(
        &mut self,
        agent: &str,
        revision: u64,
        now_ms: u64,
    ) -> RoutingProgress {
        if self.last.contains_key(agent) {
            if let Some((before, _)) = self.routing.insert(agent.to_owned(), (revision, now_ms)) {
                self.by_revision.remove(&(before, agent.to_owned()));
            }
            self.by_revision.insert((revision, agent.to_owned()));
        }
        let is_expired = |(_, at_ms): &(u64, u64)| now_ms > at_ms + ROUTING_EXPIRY_MS;
        while let Some((_, slowest)) = self.by_revision.first()
            && self.routing.get(slowest).is_none_or(is_expired)
        {
            self.routing.remove(slowest);
            self.by_revision.pop_first();
        }
        let knows_all = now_ms >= self.since_ms + ROUTING_KNOWN_AFTER_MS;
        let slowest = self.by_revision.first().filter(|_| knows_all);
        RoutingProgress {
            revision: slowest.map_or(0, |(revision, _)| *revision),
            // All agents together then send at most a thousand early heartbeats per second.
            interval_ms: self.routing.len() as u64,
        }
    }

    /// The time since each agent's last heartbeat.
    #[must_use]
    pub(crate) fn ages(&self, now_ms: u64) -> HeartbeatAges {
        let items = self
            .last
            .iter()
            .map(|(agent, (at_ms, boot_id))| HeartbeatAge {
                agent: agent.clone(),
                age_ms: now_ms.saturating_sub(*at_ms),
                boot_id: boot_id.clone(),
            });
        HeartbeatAges {
            epoch: self.epoch,
            leading_ms: now_ms.saturating_sub(self.since_ms),
            cluster: String::new(),
            items: items.collect(),
            outage: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_epoch_clears_the_table() {
        let mut table = Heartbeats::default();
        table.reset_if_stale(3, 100);
        table.record("a1", "b1", 150);
        table.record("a1", "b2", 170);
        table.reset_if_stale(3, 180);
        let ages = table.ages(200);
        assert_eq!((ages.epoch, ages.leading_ms), (3, 100));
        let expected = HeartbeatAge {
            agent: "a1".into(),
            age_ms: 30,
            boot_id: "b2".into(),
        };
        assert_eq!(ages.items, [expected]);
        table.reset_if_stale(4, 300);
        assert_eq!(table.ages(301).items, []);
        assert_eq!(table.ages(301).leading_ms, 1);
    }

    #[test]
    fn the_slowest_live_agent_sets_the_routing_revision() {
        let mut table = Heartbeats::default();
        let mut report = |agent, revision, now_ms| {
            table.record(agent, "b", now_ms);
            table.record_routing(agent, revision, now_ms).revision
        };
        assert_eq!(report("a1", 9, 100), 0, "a new leader");
        assert_eq!(report("a2", 7, 5_000), 7);
        assert_eq!(report("a1", 12, 5_000), 7);
        assert_eq!(report("a2", 11, 6_000), 11);
        assert_eq!(report("a1", 12, 6_001 + ROUTING_EXPIRY_MS), 12);
    }

    #[test]
    fn a_partitioned_leader_does_not_count_missed_heartbeats() {
        for (pause_ms, known, leading_ms) in [(GAP_MS_MAX, 1, GAP_MS_MAX), (GAP_MS_MAX + 1, 0, 0)] {
            let mut table = Heartbeats::default();
            table.reset_if_stale(3, 100);
            table.record("a1", "b1", 100);
            table.reset_if_stale(3, 100 + pause_ms);
            let ages = table.ages(100 + pause_ms);
            assert_eq!((ages.items.len(), ages.leading_ms), (known, leading_ms));
        }
    }
}
