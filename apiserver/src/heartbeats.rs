//! The time of each agent's last heartbeat. It is kept only in the leader's memory: heartbeats are
//! too frequent for the Raft log, which records only the state changes that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stoa_manifests::wire::{
    HeartbeatAge, HeartbeatAges, HeartbeatSerial, HolderActivity, RoutingProgress,
};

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

/// A duplicate host reports every second. It counts as gone after this time, which allows for a
/// failover past several unreachable servers.
const DUPLICATE_EXPIRY_MS: u64 = 15_000;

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
        /// The `serial` it sent. If that is a copy's, the response is a [`HolderActivity`].
        serial: HeartbeatSerial,
    },
    /// Requests the [`HolderActivity`] of an agent, for another process with its identity.
    #[serde(rename_all = "camelCase")]
    Holder {
        /// The agent's name.
        agent: String,
        /// Its `status.bootId`.
        boot_id: String,
        /// Whether the other process knows that it is a duplicate.
        is_duplicate: bool,
    },
    /// Requests whether the duplicate of the agent with this name has stopped reporting.
    IsDuplicateGone(String),
    /// Requests the ages of all heartbeats.
    Ages,
}

/// The heartbeats received during one leadership epoch.
#[derive(Clone, Debug, Default)]
pub struct Heartbeats {
    epoch: u64,
    since_ms: u64,
    /// When the table was last updated or read.
    used_ms: u64,
    last: BTreeMap<String, LastHeartbeat>,
    /// When a duplicate of each agent has last reported.
    duplicates: BTreeMap<String, u64>,
    /// The routing revision of each agent that serves Services, and when it was reported.
    routing: BTreeMap<String, (u64, u64)>,
    /// The same agents, the slowest first.
    by_revision: BTreeSet<(u64, String)>,
}

#[derive(Clone, Debug)]
struct LastHeartbeat {
    at_ms: u64,
    boot_id: String,
    serial: HeartbeatSerial,
    /// The number of heartbeats with this `boot_id`, without retries.
    count: u64,
}

impl Heartbeats {
    /// Call this before each use. It clears the table when a new leadership epoch starts, because
    /// older heartbeats are stale. It also clears it after a partition within one epoch, so that
    /// agents are not penalized for heartbeats that could not be received. `now_ms` comes from any
    /// monotonic clock.
    pub fn reset_if_stale(&mut self, epoch: u64, now_ms: u64) {
        if self.epoch != epoch || now_ms.saturating_sub(self.used_ms) > GAP_MS_MAX {
            *self = Self {
                epoch,
                since_ms: now_ms,
                ..Self::default()
            };
        }
        self.used_ms = self.used_ms.max(now_ms);
    }

    /// Records a heartbeat. Returns false, and records nothing, if it is late or comes from a copy
    /// of the process. A refused copy never increments its serial, so it stays behind.
    pub fn record(
        &mut self,
        agent: &str,
        boot_id: &str,
        serial: HeartbeatSerial,
        now_ms: u64,
    ) -> bool {
        let last = self.last_of(agent, boot_id);
        let is_retry = match last.map(|last| last.serial) {
            Some(before) if before == serial => true,
            Some(before) if before.number >= serial.number => return false,
            Some(_) | None => false,
        };
        let heartbeat = LastHeartbeat {
            at_ms: now_ms,
            boot_id: boot_id.to_owned(),
            serial,
            count: last.map_or(0, |last| last.count) + u64::from(!is_retry),
        };
        if self.last.len() < AGENTS_MAX || self.last.contains_key(agent) {
            self.last.insert(agent.to_owned(), heartbeat);
        }
        true
    }

    /// Returns what this leader has received from one process of an agent.
    pub(crate) fn activity(&self, agent: &str, boot_id: &str, now_ms: u64) -> HolderActivity {
        let last = self.last_of(agent, boot_id);
        HolderActivity {
            heartbeats: last.map_or(0, |last| last.count),
            silent_ms: now_ms.saturating_sub(last.map_or(self.since_ms, |last| last.at_ms)),
        }
    }

    /// Records that a second host has the agent's identity.
    pub(crate) fn record_duplicate(&mut self, agent: &str, now_ms: u64) {
        if self.duplicates.len() < AGENTS_MAX || self.duplicates.contains_key(agent) {
            self.duplicates.insert(agent.to_owned(), now_ms);
        }
    }

    /// Returns true if no duplicate has reported for a time in which this leader would have noticed.
    pub(crate) fn is_duplicate_gone(&self, agent: &str, now_ms: u64) -> bool {
        let last_ms = self.duplicates.get(agent).unwrap_or(&self.since_ms);
        now_ms.saturating_sub(*last_ms) > DUPLICATE_EXPIRY_MS
    }

    fn last_of(&self, agent: &str, boot_id: &str) -> Option<&LastHeartbeat> {
        self.last.get(agent).filter(|last| last.boot_id == boot_id)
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
        let slowest = if knows_all {
            self.by_revision.first()
        } else {
            None
        };
        RoutingProgress {
            revision: slowest.map_or(0, |(revision, _)| *revision),
            // All agents together then send at most a thousand early heartbeats per second.
            interval_ms: self.routing.len() as u64,
        }
    }

    /// The time since each agent's last heartbeat.
    #[must_use]
    pub fn ages(&self, now_ms: u64) -> HeartbeatAges {
        let items = self.last.iter().map(|(agent, last)| HeartbeatAge {
            agent: agent.clone(),
            age_ms: now_ms.saturating_sub(last.at_ms),
            boot_id: last.boot_id.clone(),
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
        table.record("a1", "b1", HeartbeatSerial::default(), 150);
        table.record("a1", "b2", HeartbeatSerial::default(), 170);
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
    fn of_two_copies_of_a_process_only_one_is_recorded() {
        let mut table = Heartbeats::default();
        for (what, boot_id, (number, nonce), is_recorded, heartbeats) in [
            ("the first", "b1", (5, 50), true, 1),
            ("a retry", "b1", (5, 50), true, 1),
            ("the next", "b1", (6, 60), true, 2),
            ("a copy", "b1", (6, 61), false, 2),
            ("a late one", "b1", (5, 50), false, 2),
            ("after some to another leader", "b1", (9, 90), true, 3),
            ("the next process", "b2", (0, 1), true, 1),
        ] {
            let serial = HeartbeatSerial { number, nonce };
            assert_eq!(
                table.record("a1", boot_id, serial, 9),
                is_recorded,
                "{what}"
            );
            let activity = table.activity("a1", boot_id, 9);
            assert_eq!(activity.heartbeats, heartbeats, "{what}");
        }
    }

    #[test]
    fn silence_counts_only_while_this_server_leads() {
        let mut table = Heartbeats::default();
        table.reset_if_stale(3, 1_000);
        table.record("a1", "b1", HeartbeatSerial::default(), 2_000);
        table.record_duplicate("a1", 2_000);
        assert_eq!(table.activity("a1", "b1", 2_500).silent_ms, 500);
        assert_eq!(table.activity("a1", "b0", 2_500).silent_ms, 1_500);
        assert!(!table.is_duplicate_gone("a1", 2_000 + DUPLICATE_EXPIRY_MS));
        assert!(table.is_duplicate_gone("a1", 2_001 + DUPLICATE_EXPIRY_MS));
        table.reset_if_stale(4, 90_000);
        assert_eq!(table.activity("a1", "b1", 90_100).silent_ms, 100);
        assert!(!table.is_duplicate_gone("a1", 90_100));
    }

    #[test]
    fn the_slowest_live_agent_sets_the_routing_revision() {
        let mut table = Heartbeats::default();
        let mut report = |agent, revision, now_ms| {
            table.record(agent, "b", HeartbeatSerial::default(), now_ms);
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
            table.record("a1", "b1", HeartbeatSerial::default(), 100);
            table.reset_if_stale(3, 100 + pause_ms);
            let ages = table.ages(100 + pause_ms);
            assert_eq!((ages.items.len(), ages.leading_ms), (known, leading_ms));
        }
    }
}
