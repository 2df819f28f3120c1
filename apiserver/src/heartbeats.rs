//! The time of each agent's last heartbeat. It is kept only in the leader's memory: heartbeats are
//! too frequent for the Raft log, which records only the state changes that follow from them.

use std::collections::BTreeMap;

use manifests::wire::{HeartbeatAge, HeartbeatAges};
use serde::{Deserialize, Serialize};

/// Maximum number of agents in the table. Each needs a certificate, so no real cluster has this
/// many.
const AGENTS_MAX: usize = 200_000;

/// The leader's controllers read the ages every second. After a longer gap, this replica was
/// partitioned or not running, and could not have received heartbeats.
const GAP_MS_MAX: u64 = 5_000;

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
