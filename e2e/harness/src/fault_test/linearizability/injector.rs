//! Injects faults during a run: one at a time in random order, each healed before the next.

mod copies;

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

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
const PARTITION_DURATION: Duration = Duration::from_secs(4);

/// Which faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultMode {
    /// Kills, freezes, partitions and leadership transfers.
    All,
    /// One node of this many is moved, cloned or rolled back.
    Copies(u8),
    /// All nodes are killed at once.
    KillAll,
    /// The leader is partitioned from the other nodes, but clients can still reach it.
    IsolateLeader,
    /// A replica omits a change from its watch history.
    DropWatchEvents,
    /// No faults.
    NoFaults,
}

impl FaultMode {
    pub(super) fn needs_partitions(self) -> bool {
        match self {
            Self::All | Self::IsolateLeader => true,
            Self::Copies(_) | Self::KillAll | Self::DropWatchEvents | Self::NoFaults => false,
        }
    }
}

/// Injects faults and records their descriptions.
pub(super) struct FaultInjector<'a> {
    cluster: &'a mut StoreCluster,
    recorder: &'a HistoryRecorder,
    mode: FaultMode,
    partitions: bool,
    random: StdRng,
    faults: Vec<String>,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(
        cluster: &'a mut StoreCluster,
        recorder: &'a HistoryRecorder,
        options: &Options,
        partitions: bool,
    ) -> Self {
        Self {
            cluster,
            recorder,
            mode: options.fault_mode,
            partitions,
            random: StdRng::seed_from_u64(options.seed),
            faults: Vec::new(),
        }
    }

    /// Injects faults until `end`, leaves everything healed, and returns their descriptions.
    pub(super) async fn run(&mut self, end: Instant) -> TestResult<Vec<String>> {
        while Instant::now() < end {
            self.sleep_random(0..INTERVAL_MAX_MS).await;
            match self.mode {
                FaultMode::All => self.inject_random_fault().await?,
                FaultMode::Copies(_) => Box::pin(self.move_or_copy()).await?,
                FaultMode::KillAll => self.kill_all().await?,
                FaultMode::IsolateLeader => self.isolate_leader().await?,
                FaultMode::DropWatchEvents => self.drop_watch_event().await?,
                FaultMode::NoFaults => {}
            }
        }
        Ok(std::mem::take(&mut self.faults))
    }

    async fn random_victim(&mut self) -> TestResult<String> {
        let leader = self.cluster.leader().await?;
        if self.random.random_bool(0.5) {
            Ok(leader)
        } else {
            self.random_node()
        }
    }

    async fn inject_random_fault(&mut self) -> TestResult<()> {
        let victim = self.random_victim().await?;
        match self.random.random_range(0..6) {
            0 | 1 => self.kill(&victim).await,
            2 => self.freeze(&victim).await,
            3 => self.transfer(&victim).await,
            _ if !self.partitions => self.freeze(&victim).await,
            4 => self.isolate(&victim).await,
            _ => self.partition_one_way(&victim).await,
        }
    }

    async fn kill(&mut self, victim: &str) -> TestResult<()> {
        self.record_fault(&format!("`{victim}` is killed"));
        self.cluster.kill(victim).await?;
        self.sleep_random(FAULT_MS).await;
        self.restart(victim)?;
        self.cluster.wait_serving(victim).await
    }

    async fn kill_all(&mut self) -> TestResult<()> {
        self.record_fault("all are killed");
        self.cluster.kill_all().await?;
        for name in self.cluster.names() {
            self.restart(&name)?;
        }
        self.cluster.wait_ready().await
    }

    fn restart(&mut self, name: &str) -> TestResult<()> {
        self.recorder.new_incarnation(name)?;
        self.cluster.restart(name)
    }

    async fn freeze(&mut self, victim: &str) -> TestResult<()> {
        self.record_fault(&format!("`{victim}` is frozen"));
        self.cluster.freeze(victim)?;
        self.sleep_random(FAULT_MS).await;
        self.cluster.thaw(victim)?;
        self.cluster.wait_serving(victim).await
    }

    async fn transfer(&mut self, target: &str) -> TestResult<()> {
        self.record_fault(&format!("leadership is transferred to `{target}`"));
        let id = self.cluster.client(target)?.status().await?.status.id;
        let leader = self.cluster.client(&self.cluster.leader().await?)?;
        // A transfer may be refused, for example if the target is already the leader.
        drop(leader.command(NodeRequest::Transfer(id)).await);
        self.cluster.leader().await.map(drop)
    }

    async fn isolate(&mut self, victim: &str) -> TestResult<()> {
        self.record_fault(&format!("`{victim}` is partitioned"));
        self.cluster.net()?.isolate(victim)?;
        self.sleep_random(FAULT_MS).await;
        self.heal(victim).await
    }

    async fn isolate_leader(&mut self) -> TestResult<()> {
        let leader = self.cluster.leader().await?;
        self.record_fault(&format!("the leader `{leader}` is partitioned"));
        self.cluster.net()?.isolate(&leader)?;
        tokio::time::sleep(PARTITION_DURATION).await;
        self.heal(&leader).await
    }

    async fn partition_one_way(&mut self, victim: &str) -> TestResult<()> {
        let names = self.cluster.names();
        let others: Vec<_> = names.iter().filter(|name| *name != victim).collect();
        let other = others.choose(&mut self.random);
        let other = other.ok_or_else(|| TestError::new("there is no other node"))?;
        let (from, to) = if self.random.random_bool(0.5) {
            (victim, other.as_str())
        } else {
            (other.as_str(), victim)
        };
        self.record_fault(&format!("traffic from `{from}` to `{to}` is dropped"));
        self.cluster.net()?.drop_traffic(from, to)?;
        self.sleep_random(FAULT_MS).await;
        self.heal(victim).await
    }

    async fn heal(&mut self, victim: &str) -> TestResult<()> {
        self.cluster.net()?.heal()?;
        self.cluster.wait_serving(victim).await
    }

    async fn drop_watch_event(&mut self) -> TestResult<()> {
        let name = self.random_node()?;
        self.record_fault(&format!("`{name}` leaves a change out of its history"));
        self.cluster.arm_failpoints(&name, "history=lie*1").await
    }

    fn random_node(&mut self) -> TestResult<String> {
        let names = self.cluster.names();
        let chosen = names.choose(&mut self.random).cloned();
        chosen.ok_or_else(|| TestError::new("there are no nodes"))
    }

    fn record_fault(&mut self, description: &str) {
        let at = self.recorder.now() / 1_000_000;
        eprintln!("{at:>7} ms: {description}");
        self.faults.push(format!("{at} ms {description}"));
    }

    async fn sleep_random(&mut self, range: std::ops::Range<u64>) {
        let rest = self.random.random_range(range);
        tokio::time::sleep(Duration::from_millis(rest)).await;
    }
}
