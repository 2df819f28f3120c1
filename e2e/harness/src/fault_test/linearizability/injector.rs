//! Injects faults during a run: one at a time in random order, each healed before the next.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::fault_test::linearizability::Options;
use crate::fault_test::linearizability::recorder::HistoryRecorder;
use crate::node::wire::NodeRequest;
use crate::store_cluster::StoreCluster;
use crate::{TestError, TestResult};

/// Maximum interval between two faults.
const INTERVAL_MAX_MS: u64 = 700;
/// Duration of a fault, ranging from shorter to longer than an election.
const FAULT_MS: std::ops::Range<u64> = 100..4_000;
/// Duration of a leader partition in `IsolateLeader` mode. Elections take up to two seconds.
const CUT_OFF: Duration = Duration::from_secs(4);

/// Which faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultMode {
    /// Kills, freezes, partitions and leadership transfers.
    Everything,
    /// All nodes are killed at once.
    KillAll,
    /// The leader is partitioned from the other nodes, but clients can still reach it.
    IsolateLeader,
    /// A replica omits a change from its watch history.
    ForgetChanges,
    /// No faults.
    NoFaults,
}

impl FaultMode {
    pub(super) fn needs_partitions(self) -> bool {
        match self {
            Self::Everything | Self::IsolateLeader => true,
            Self::KillAll | Self::ForgetChanges | Self::NoFaults => false,
        }
    }
}

/// Injects faults and records their descriptions.
pub(super) struct FaultInjector<'a> {
    stores: &'a mut StoreCluster,
    shared: &'a HistoryRecorder,
    mode: FaultMode,
    partitions: bool,
    random: StdRng,
    faults: Vec<String>,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(
        stores: &'a mut StoreCluster,
        shared: &'a HistoryRecorder,
        options: &Options,
        partitions: bool,
    ) -> Self {
        Self {
            stores,
            shared,
            mode: options.fault_mode,
            partitions,
            random: StdRng::seed_from_u64(options.seed),
            faults: Vec::new(),
        }
    }

    /// Injects faults until `end`, leaves everything healed, and returns their descriptions.
    pub(super) async fn run(&mut self, end: Instant) -> TestResult<Vec<String>> {
        while Instant::now() < end {
            self.rest(0..INTERVAL_MAX_MS).await;
            match self.mode {
                FaultMode::Everything => self.anything().await?,
                FaultMode::KillAll => self.kill_all().await?,
                FaultMode::IsolateLeader => self.isolate_leader().await?,
                FaultMode::ForgetChanges => self.forget_a_change().await?,
                FaultMode::NoFaults => {}
            }
        }
        Ok(std::mem::take(&mut self.faults))
    }

    async fn anything(&mut self) -> TestResult<()> {
        let leader = self.stores.leader().await?;
        let victim = if self.random.random_bool(0.5) {
            leader
        } else {
            self.random_node()?
        };
        match self.random.random_range(0..6) {
            0 | 1 => self.kill(&victim).await,
            2 => self.freeze(&victim).await,
            3 => self.transfer(&victim).await,
            _ if !self.partitions => self.freeze(&victim).await,
            4 => self.isolate(&victim).await,
            _ => self.cut_one_way(&victim).await,
        }
    }

    async fn kill(&mut self, victim: &str) -> TestResult<()> {
        self.note(&format!("`{victim}` is killed"));
        self.stores.kill(victim).await?;
        self.rest(FAULT_MS).await;
        self.revive(victim)?;
        self.stores.serving(victim).await
    }

    async fn kill_all(&mut self) -> TestResult<()> {
        self.note("all are killed");
        self.stores.kill_all().await?;
        for name in self.stores.names() {
            self.revive(&name)?;
        }
        self.stores.ready().await
    }

    fn revive(&mut self, name: &str) -> TestResult<()> {
        self.shared.new_incarnation(name)?;
        self.stores.restart(name)
    }

    async fn freeze(&mut self, victim: &str) -> TestResult<()> {
        self.note(&format!("`{victim}` is frozen"));
        self.stores.freeze(victim)?;
        self.rest(FAULT_MS).await;
        self.stores.thaw(victim)?;
        self.stores.serving(victim).await
    }

    async fn transfer(&mut self, target: &str) -> TestResult<()> {
        self.note(&format!("leadership is transferred to `{target}`"));
        let id = self.stores.client(target)?.status().await?.status.id;
        let leader = self.stores.client(&self.stores.leader().await?)?;
        // A transfer may be refused, for example if the target is already the leader.
        drop(leader.command(NodeRequest::Transfer(id)).await);
        self.stores.leader().await.map(drop)
    }

    async fn isolate(&mut self, victim: &str) -> TestResult<()> {
        self.note(&format!("`{victim}` is partitioned"));
        self.stores.net()?.isolate(victim)?;
        self.rest(FAULT_MS).await;
        self.heal(victim).await
    }

    async fn isolate_leader(&mut self) -> TestResult<()> {
        let leader = self.stores.leader().await?;
        self.note(&format!("the leader `{leader}` is partitioned"));
        self.stores.net()?.isolate(&leader)?;
        tokio::time::sleep(CUT_OFF).await;
        self.heal(&leader).await
    }

    async fn cut_one_way(&mut self, victim: &str) -> TestResult<()> {
        let names = self.stores.names();
        let others: Vec<_> = names.iter().filter(|name| *name != victim).collect();
        let other = others.choose(&mut self.random);
        let other = other.ok_or_else(|| TestError::new("there is no other node"))?;
        let (from, to) = if self.random.random_bool(0.5) {
            (victim, other.as_str())
        } else {
            (other.as_str(), victim)
        };
        self.note(&format!("traffic from `{from}` to `{to}` is dropped"));
        self.stores.net()?.cut(from, to)?;
        self.rest(FAULT_MS).await;
        self.heal(victim).await
    }

    async fn heal(&mut self, victim: &str) -> TestResult<()> {
        self.stores.net()?.heal()?;
        self.stores.serving(victim).await
    }

    async fn forget_a_change(&mut self) -> TestResult<()> {
        let name = self.random_node()?;
        self.note(&format!("`{name}` leaves a change out of its history"));
        self.stores.arm(&name, "history=lie*1").await
    }

    fn random_node(&mut self) -> TestResult<String> {
        let names = self.stores.names();
        let chosen = names.choose(&mut self.random).cloned();
        chosen.ok_or_else(|| TestError::new("there are no nodes"))
    }

    fn note(&mut self, words: &str) {
        let at = self.shared.now() / 1_000_000;
        eprintln!("{at:>7} ms: {words}");
        self.faults.push(format!("{at} ms {words}"));
    }

    async fn rest(&mut self, range: std::ops::Range<u64>) {
        let rest = self.random.random_range(range);
        tokio::time::sleep(Duration::from_millis(rest)).await;
    }
}
