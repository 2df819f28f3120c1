//! Kills the leader repeatedly under load. Writes must resume quickly, no acknowledged write may be
//! lost, and watches on the survivors must not be interrupted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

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
const DOWNTIME_MAX_MS: u64 = 300;
/// Targets for the time from a kill to the next acknowledged write.
const P99_MAX_MS: f64 = 400.0;
const WORST_MAX_MS: f64 = 1_000.0;

/// Parameters of the leader kill test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of times to kill the leader.
    #[arg(long, default_value_t = 200)]
    pub kills: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 1_000)]
    pub rate: u32,
    /// Seed for how long killed nodes stay down.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Nodes, writers and watchers.
struct LeaderKillTest {
    cluster: StoreCluster,
    load: WriteLoad,
    watches: BTreeMap<String, ContinuousWatch>,
    random: StdRng,
    gaps: Vec<Duration>,
}

/// Runs the test.
///
/// # Errors
/// Fails if a guarantee is violated.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let cluster = StoreCluster::start(StoreClusterConfig::new(3, root.path())).await?;
    let config = WriteLoadConfig {
        rate: options.rate,
        keys: KEYS,
        value_bytes: 100,
        first_number: 0,
    };
    let mut test = LeaderKillTest {
        watches: watch_all(&cluster).await?,
        load: WriteLoad::start(cluster.clients(), config),
        cluster,
        random: StdRng::seed_from_u64(options.seed),
        gaps: Vec::new(),
    };
    for kill in 1..=options.kills {
        test.round(kill).await?;
    }
    test.verify().await
}

async fn watch_all(cluster: &StoreCluster) -> TestResult<BTreeMap<String, ContinuousWatch>> {
    let mut all = BTreeMap::new();
    for name in cluster.names() {
        let watch = ContinuousWatch::start(&name, &cluster.client(&name)?).await?;
        all.insert(name, watch);
    }
    Ok(all)
}

impl LeaderKillTest {
    async fn round(&mut self, number: usize) -> TestResult<()> {
        let leader = self.cluster.leader().await?;
        self.check_watches().await?;
        // Watches on the killed node end with it.
        self.watches.remove(&leader);
        let killed = Instant::now();
        self.cluster.kill(&leader).await?;
        let gap = self.load.time_to_next_ack(killed).await?;
        eprintln!("kill {number}: `{leader}` was the leader; writes resumed after {gap:.0?}");
        self.gaps.push(gap);
        let away = self.random.random_range(0..DOWNTIME_MAX_MS);
        tokio::time::sleep(Duration::from_millis(away)).await;
        self.cluster.restart(&leader)?;
        self.cluster.wait_serving(&leader).await?;
        let watch = ContinuousWatch::start(&leader, &self.cluster.client(&leader)?).await?;
        self.watches.insert(leader, watch);
        self.cluster.ensure_alive()
    }

    async fn check_watches(&mut self) -> TestResult<()> {
        for watch in self.watches.values_mut() {
            watch.check().await?;
        }
        Ok(())
    }

    async fn verify(mut self) -> TestResult<TestReport> {
        let log = self.load.stop().await?;
        let end = self.cluster.wait_converged().await?;
        for watch in std::mem::take(&mut self.watches).into_values() {
            watch.finish(end.revision).await?;
        }
        verify_all(&self.cluster, &log).await?;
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
pub(super) async fn verify_all(cluster: &StoreCluster, log: &WriteLog) -> TestResult<()> {
    let mut acked = AckedWrites::new(KEYS);
    acked.add_log(log)?;
    for name in cluster.names() {
        let contents = dump(&cluster.client(&name)?).await?;
        acked
            .verify(&contents)
            .map_err(|error| error.context(&format!("replica `{name}`")))?;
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
