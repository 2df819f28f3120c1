//! The faults of a seed: up to three outages in a row, and others that overlap with them.
//!
//! | fault | details |
//! |---|---|
//! | no servers | for 2 s to an hour. They restart, regain their majority in the same epoch, or are thawed |
//! | all links cut | for 2 s to 12 minutes. After either outage, the agents return one at a time, each within the wait that `docs/reference/recovery.md` documents |
//! | lost hosts | a zone, one agent, or most agents without zones. They are cut off, or lose their power permanently |
//! | dead webhook | for up to 80 s, and whenever the servers reach none of its Pods |
//! | deleted system objects | a `ServiceAccount`, a `ConfigMap`, the Service `kubernetes` and a `RuntimeClass` |
//! | skewed clocks | leaders differ by up to 5 s, and agents by hours. A server that is hours off leads for seconds, without controllers |
//! | changes of leader | during other faults, in bursts, and in some seeds every 12 s until the end |

use std::ops::Range;

use serde_json::json;
use stoa_manifests::bundle::TransactionVerb;

use super::OutageRun;
use super::cluster::{RECONCILED_OBJECTS, SYSTEM_CLASS, group_task};
use crate::replicas::ServerFault;
use crate::server::operation;
use crate::transport::{ApiClient, NEVER_MS};

/// From less than an outage to more than every timeout.
const DOWNTIMES_MS: [Range<u64>; 4] = [
    2_000..7_000,
    7_000..30_000,
    30_000..200_000,
    3_600_000..3_600_001,
];

const PARTITIONS_MS: [Range<u64>; 4] = [
    2_000..20_000,
    20_000..40_000,
    20_000..40_000,
    40_000..100_000,
];

/// Longer than the ten minutes after which the controllers take a partition as settled.
const LONG_PARTITION_MS: Range<u64> = 600_000..700_000;

/// How much shorter than the documented wait the gap between two returning agents is: a heartbeat,
/// the leader's poll, and the skew between two leaders.
const GAP_MARGIN_MS: u64 = 11_000;

impl OutageRun {
    pub(super) fn inject_faults(&mut self) -> Result<(), String> {
        let count = self.world.network.one_of(&[1, 1, 2, 2, 3]);
        let loss = self.draw(0..count + 1);
        for round in 0..=count {
            if round == loss {
                self.lose_hosts()?;
            }
            if round == count {
                break;
            }
            self.use_group(round)?;
            match self.draw(0..10) {
                0..5 => self.downtime()?,
                5..9 => self.partition()?,
                _ => self.frequent_elections()?,
            }
            let calm_ms = self.draw_from(&[0..3_000, 0..40_000]);
            self.wait(calm_ms)?;
        }
        Ok(())
    }

    /// The reconcilers restore some of them, and the next leader the other.
    pub(super) fn delete_system_objects(&mut self) -> Result<(), String> {
        let targets = RECONCILED_OBJECTS.into_iter().chain([SYSTEM_CLASS]);
        let deletions = targets.map(|it| operation(TransactionVerb::Delete, it, json!({})));
        self.world.server.has_changed_system_objects = true;
        self.world
            .transact(ApiClient::User, deletions.collect())
            .map(drop)
    }

    fn draw(&mut self, range: Range<u64>) -> u64 {
        self.world.network.draw(range)
    }

    fn draw_from(&mut self, ranges: &[Range<u64>]) -> u64 {
        let range = self.world.network.one_of(ranges);
        self.draw(range)
    }

    /// Lets time pass. Another fault may start meanwhile, most likely at the beginning.
    fn wait(&mut self, length_ms: u64) -> Result<(), String> {
        let first_ms = self.draw_from(&[0..1_500, 0..10_000, 0..length_ms + 1]);
        if self.overlaps_left == 0 || first_ms > length_ms || self.world.network.chance(0.5) {
            return self.pass(length_ms);
        }
        self.overlaps_left -= 1;
        self.pass(first_ms)?;
        self.overlap();
        self.wait(length_ms - first_ms)
    }

    fn overlap(&mut self) {
        let short_ms = self.draw(1_000..8_000);
        match self.draw(0..6) {
            0 if self.layout.has_webhook => {
                self.world.trace(|| "the webhook fails".to_owned());
                self.webhook_down_until_ms = self.now_ms() + 10 * short_ms;
            }
            1 => {
                let offset = self.world.network.clock_offset(7_200_000);
                self.stop_servers(short_ms, ServerFault::SkewedLeader(offset.0));
            }
            2 => self.stop_servers(4 * short_ms, ServerFault::NewEpoch),
            _ => self.stop_servers(short_ms / 4, ServerFault::NewEpoch),
        }
    }

    fn frequent_elections(&mut self) -> Result<(), String> {
        for _ in 0..self.draw(2..6) {
            let election_ms = self.draw(100..2_000);
            self.stop_servers(election_ms, ServerFault::NewEpoch);
            let term_ms = self.draw(100..12_000);
            self.pass(election_ms + term_ms)?;
        }
        Ok(())
    }

    fn downtime(&mut self) -> Result<(), String> {
        let faults = [
            ServerFault::NewEpoch,
            ServerFault::NewEpoch,
            ServerFault::SameEpoch,
            ServerFault::Frozen,
        ];
        let fault = self.world.network.one_of(&faults);
        let length_ms = self.draw_from(&DOWNTIMES_MS);
        self.stop_servers(length_ms, fault);
        self.cut_links();
        self.pass(length_ms)?;
        self.heal_links(0)
    }

    fn partition(&mut self) -> Result<(), String> {
        let length_ms = if self.world.network.chance(0.02) {
            self.draw(LONG_PARTITION_MS)
        } else {
            self.draw_from(&PARTITIONS_MS)
        };
        self.cut_links();
        self.wait(length_ms)?;
        self.heal_links(length_ms)
    }

    fn cut_links(&mut self) {
        self.partition_ms = Some(self.now_ms());
        self.is_noticed = false;
        for index in 0..self.world.hosts.len() {
            self.world.cut_off(index, NEVER_MS);
        }
        if let Some(provider) = &mut self.world.provider {
            provider.is_cut_off = true;
            self.world.network.relist_all(ApiClient::Provisioner);
        }
        if let Some(scheduler) = &mut self.scheduler {
            scheduler.cut_off(&mut self.world.network);
        }
    }

    /// Heals one agent at a time. Each returns within the wait that `docs/operate/outages.md` states
    /// for a hold of this length, because any later it is a lost host.
    fn heal_links(&mut self, held_ms: u64) -> Result<(), String> {
        self.partition_ms = None;
        self.world
            .provider
            .iter_mut()
            .for_each(|it| it.is_cut_off = false);
        self.scheduler
            .iter_mut()
            .for_each(|it| it.is_cut_off = false);
        let timeout_ms = self.layout.agent_timeout_ms;
        let wait_ms = held_ms
            .saturating_sub(super::NOTICE_MS)
            .clamp(timeout_ms, 4 * timeout_ms);
        let is_gradual = self.is_noticed && self.world.network.chance(0.7);
        let mut order: Vec<_> = (0..self.world.hosts.len()).collect();
        order.sort_by_cached_key(|_| self.draw(0..u64::MAX));
        for (position, index) in order.into_iter().enumerate() {
            let host = &self.world.hosts[index];
            // No leader waits for a host that has failed, or for one of the group that has no work.
            let is_fixed = index < self.layout.agents().count();
            let is_awaited = !host.is_lost && (is_fixed || host.running().next().is_some());
            if is_gradual && is_awaited {
                let is_long =
                    position == 1 && self.layout.is_flat() && self.world.network.chance(0.3);
                let gap_ms = self.draw(
                    0..if is_long {
                        90_000
                    } else {
                        wait_ms - GAP_MARGIN_MS
                    },
                );
                self.wait(gap_ms)?;
            }
            let name = self.world.hosts[index].name.clone();
            self.world.trace(|| format!("the link of {name} is back"));
            self.world.hosts[index].cut_off_until_ms = self.now_ms();
        }
        Ok(())
    }

    /// The hosts lose their power permanently, or their network until the others have converged.
    fn lose_hosts(&mut self) -> Result<(), String> {
        let is_permanent = self.layout.is_evacuable() && self.world.network.chance(0.4);
        for index in 0..self.layout.failing_hosts() {
            let name = self.world.hosts[index].name.clone();
            self.world
                .trace(|| format!("{name} is lost, permanently: {is_permanent}"));
            self.world.checker.failed_hosts.insert(name);
            self.world.network.relist_all(ApiClient::Agent(index));
            self.world.hosts[index].is_lost = true;
            if is_permanent {
                self.world.hosts[index].switch_off();
            }
        }
        let length_ms = match self.layout.failing_hosts() {
            0 => 0,
            _ if !self.layout.is_evacuable() && self.world.network.chance(0.1) => {
                self.draw(LONG_PARTITION_MS)
            }
            _ => self.draw_from(&[0..3_000, 0..40_000]),
        };
        self.wait(length_ms)
    }

    /// Returns whether any host is back.
    pub(super) fn reconnect_lost_hosts(&mut self) -> bool {
        let now_ms = self.now_ms();
        let mut has_returned = false;
        for host in self
            .world
            .hosts
            .iter_mut()
            .filter(|it| it.is_lost && !it.is_off)
        {
            (host.is_lost, host.cut_off_until_ms) = (false, now_ms);
            has_returned = true;
        }
        self.world
            .trace(|| format!("lost hosts return: {has_returned}"));
        has_returned
    }

    /// Makes the group start a host just before an outage, or leaves one with nothing but a volume.
    fn use_group(&mut self, round: u64) -> Result<(), String> {
        if !self.layout.has_group || self.world.replicas.is_down(self.now_ms()) {
            return Ok(());
        }
        if self.world.network.chance(0.7) {
            let task = group_task(&format!("large-{round}"), &mut self.world.network);
            self.world.write(ApiClient::User, task)?;
        } else {
            let target = ("apps/v1", "statefulsets", "store");
            let scale = operation(
                TransactionVerb::Patch,
                target,
                json!({ "spec": { "replicas": 0 } }),
            );
            self.world.checker.ended_by_user.insert("store".to_owned());
            self.world.write(ApiClient::User, scale)?;
        }
        let delay_ms = self.draw(0..15_000);
        self.pass(delay_ms)
    }
}
