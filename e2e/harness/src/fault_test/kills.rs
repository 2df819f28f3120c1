//! Kills the leader repeatedly under load. Writes must resume quickly, no acknowledged write may be
//! lost, and watches on the survivors must not be interrupted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::Measurement;
use crate::TestResult;
use crate::fault_test::TestReport;
use crate::fault_test::acked_writes::{AckedWrites, dump};
use crate::fault_test::continuous_watch::ContinuousWatch;
use crate::fault_test::load::{WriteLoad, WriteLoadConfig, WriteLog};
use crate::measurement::{PerfTarget, milliseconds, percentile};
use crate::store_cluster::{StoreCluster, StoreClusterConfig};

/// Every write uses a new key.
const KEYS: u64 = u64::MAX;
/// Maximum random downtime of a killed node.
const AWAY_MAX_MS: u64 = 300;
/// Targets for the time from a kill to the next acknowledged write.
const P99_MAX_MS: f64 = 400.0;
const WORST_MAX_MS: f64 = 1_000.0;

/// Parameters of the leader kill test.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of times to kill the leader.
    pub kills: usize,
    /// Writes per second.
    pub rate: u32,
    /// Seed for how long killed nodes stay down.
    pub seed: u64,
}

/// Nodes, writers and watchers.
struct LeaderKillTest {
    stores: StoreCluster,
    load: WriteLoad,
    witnesses: BTreeMap<String, ContinuousWatch>,
    random: StdRng,
    gaps: Vec<Duration>,
}

/// Runs the test.
///
/// # Errors
/// Fails if a guarantee is violated.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let stores = StoreCluster::start(StoreClusterConfig::new(3, root.path())).await?;
    let shape = WriteLoadConfig {
        rate: options.rate,
        keys: KEYS,
        value_bytes: 100,
        first: 0,
    };
    let mut test = LeaderKillTest {
        witnesses: watch_all(&stores).await?,
        load: WriteLoad::start(stores.clients(), shape),
        stores,
        random: StdRng::seed_from_u64(options.seed),
        gaps: Vec::new(),
    };
    for kill in 1..=options.kills {
        test.round(kill).await?;
    }
    test.judge().await
}

async fn watch_all(stores: &StoreCluster) -> TestResult<BTreeMap<String, ContinuousWatch>> {
    let mut all = BTreeMap::new();
    for name in stores.names() {
        let witness = ContinuousWatch::start(&name, &stores.client(&name)?).await?;
        all.insert(name, witness);
    }
    Ok(all)
}

impl LeaderKillTest {
    async fn round(&mut self, number: usize) -> TestResult<()> {
        let leader = self.stores.leader().await?;
        self.check_witnesses().await?;
        // Watches on the killed node end with it.
        self.witnesses.remove(&leader);
        let killed = Instant::now();
        self.stores.kill(&leader).await?;
        let gap = self.load.first_after(killed).await?;
        eprintln!("kill {number}: `{leader}` was the leader; writes resumed after {gap:.0?}");
        self.gaps.push(gap);
        let away = self.random.random_range(0..AWAY_MAX_MS);
        tokio::time::sleep(Duration::from_millis(away)).await;
        self.stores.restart(&leader)?;
        self.stores.serving(&leader).await?;
        let witness = ContinuousWatch::start(&leader, &self.stores.client(&leader)?).await?;
        self.witnesses.insert(leader, witness);
        self.stores.ensure_alive()
    }

    async fn check_witnesses(&mut self) -> TestResult<()> {
        for witness in self.witnesses.values_mut() {
            witness.check().await?;
        }
        Ok(())
    }

    async fn judge(mut self) -> TestResult<TestReport> {
        let log = self.load.stop().await?;
        let end = self.stores.converged().await?;
        for witness in std::mem::take(&mut self.witnesses).into_values() {
            witness.finish(end.revision).await?;
        }
        verify_all(&self.stores, &log).await?;
        Ok(TestReport {
            summary: format!(
                "{} kills of the leader: {} acknowledged writes are on all replicas under their \
                 revisions, {} were not acknowledged; no watch on a survivor was interrupted; \
                 revision {}, digest {:032x} everywhere",
                self.gaps.len(),
                log.acks.len(),
                log.failed.len(),
                end.revision,
                end.digest
            ),
            measurements: measurements(&self.gaps),
        })
    }
}

/// Checks every replica against the acknowledged writes.
pub(super) async fn verify_all(stores: &StoreCluster, log: &WriteLog) -> TestResult<()> {
    let mut ledger = AckedWrites::new(KEYS);
    ledger.absorb(log)?;
    for name in stores.names() {
        let there = dump(&stores.client(&name)?).await?;
        ledger
            .verify(&there)
            .map_err(|fault| fault.context(&format!("replica `{name}`")))?;
    }
    Ok(())
}

fn measurements(gaps: &[Duration]) -> Vec<Measurement> {
    let measurement = |percent: usize, target| {
        let name = format!("kill of the leader to the next acknowledged write, p{percent}");
        Measurement::new(name, milliseconds(percentile(gaps, percent)), "ms", target)
    };
    vec![
        measurement(50, PerfTarget::None),
        measurement(99, PerfTarget::AtMost(P99_MAX_MS)),
        measurement(100, PerfTarget::AtMost(WORST_MAX_MS)),
    ]
}
