//! Power loss test: file systems are shut down at random times under load, which discards unsynced
//! data. Every acknowledged write must survive.

use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::TestResult;
use crate::fault_test::TestReport;
use crate::fault_test::acked_writes::{AckedWrites, dump};
use crate::fault_test::load::{WriteLoad, WriteLoadConfig};
use crate::nemesis::LoopDisks;
use crate::store_cluster::{StoreCluster, StoreClusterConfig};

/// Enough for the log and state of the few keys that are written.
const DISK_MEBIBYTES: u64 = 192;
/// When the power fails, in milliseconds after a trial starts writing.
const FAILURE_DELAY_MS: std::ops::Range<u64> = 200..2_000;
/// Few keys, so that trials do not fill the disks.
const KEYS: u64 = 2_000;

/// Which nodes lose power.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PowerLossScope {
    /// One node, often the leader.
    One,
    /// All nodes at once.
    All,
    /// Alternate between one and all.
    Both,
}

/// Parameters of the power loss test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of power failures.
    #[arg(long, default_value_t = 200)]
    pub trials: usize,
    /// Which nodes lose power.
    #[arg(long, value_enum, default_value = "both")]
    pub nodes: PowerLossScope,
    /// Writes per second.
    #[arg(long, default_value_t = 500)]
    pub rate: u32,
    /// Failpoints for all nodes. The test must catch `wal-sync=lie`.
    #[arg(long = "faults", value_name = "FAULTS", default_value = "")]
    pub failpoints: String,
    /// Seed for the timing and targets of the power failures.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// State of the test: nodes, each on its own disk.
struct PowerLossTest<'a> {
    options: &'a Options,
    // Dropped first: a disk cannot be unmounted while a process uses it.
    cluster: StoreCluster,
    disks: LoopDisks,
    acked: AckedWrites,
    random: StdRng,
    next_write: u64,
}

/// Runs the test.
///
/// # Errors
/// Fails if an acknowledged write is lost, the replicas differ, or a node does not recover.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let mut test = PowerLossTest::start(options, root.path()).await?;
    let mut all_at_once = 0;
    for trial in 1..=options.trials {
        let all_nodes = match options.nodes {
            PowerLossScope::One => false,
            PowerLossScope::All => true,
            PowerLossScope::Both => trial % 2 == 0,
        };
        all_at_once += usize::from(all_nodes);
        let result = test.trial(trial, all_nodes).await;
        result.map_err(|error| error.context(&format!("trial {trial}")))?;
    }
    let end = test.cluster.wait_converged().await?;
    Ok(TestReport {
        summary: format!(
            "{} power failures, {all_at_once} of them on all nodes at once: all {} acknowledged \
             writes were present each time; revision {}, digest {:032x} everywhere",
            options.trials,
            test.acked.count(),
            end.revision,
            end.digest
        ),
        measurements: Vec::new(),
    })
}

impl<'a> PowerLossTest<'a> {
    async fn start(options: &'a Options, root: &Path) -> TestResult<Self> {
        let mut config = StoreClusterConfig::new(3, root).failpoints(&options.failpoints);
        config = config.limit("resident-bytes", 0);
        let disks = LoopDisks::create(&mut config, root, DISK_MEBIBYTES)?;
        Ok(Self {
            options,
            cluster: StoreCluster::start(config).await?,
            disks,
            acked: AckedWrites::new(KEYS),
            random: StdRng::seed_from_u64(options.seed),
            next_write: 0,
        })
    }

    async fn trial(&mut self, trial: usize, all_nodes: bool) -> TestResult<()> {
        let victims = self.victims(all_nodes).await?;
        let config = WriteLoadConfig {
            rate: self.options.rate,
            keys: KEYS,
            value_bytes: 200,
            first_number: self.next_write,
        };
        let load = WriteLoad::start(self.cluster.clients(), config);
        let delay_ms = self.random.random_range(FAILURE_DELAY_MS);
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        self.cut_power(&victims).await?;
        for name in &victims {
            self.disks.get(name)?.remount()?;
            self.cluster.restart(name)?;
        }
        self.cluster.wait_ready().await?;
        let log = load.stop().await?;
        self.next_write = log.next_number;
        let acks = log.acks.len();
        eprintln!("trial {trial}: power of {victims:?} failed after {delay_ms} ms; {acks} writes");
        self.acked.add_log(&log)?;
        self.verify().await
    }

    async fn victims(&mut self, all_nodes: bool) -> TestResult<Vec<String>> {
        let names = self.cluster.names();
        if all_nodes {
            return Ok(names);
        }
        let leader = self.cluster.leader().await?;
        let any = names.choose(&mut self.random).cloned();
        let hit = if self.random.random_bool(0.5) {
            Some(leader)
        } else {
            any
        };
        Ok(hit.into_iter().collect())
    }

    async fn cut_power(&mut self, victims: &[String]) -> TestResult<()> {
        for name in victims {
            self.disks.get(name)?.cut_power()?;
        }
        for name in victims {
            self.cluster.kill(name).await?;
        }
        Ok(())
    }

    async fn verify(&mut self) -> TestResult<()> {
        self.cluster.wait_converged().await?;
        for name in self.cluster.names() {
            let contents = dump(&self.cluster.client(&name)?).await?;
            let verified = self.acked.verify(&contents);
            verified.map_err(|error| error.context(&format!("replica `{name}`")))?;
        }
        Ok(())
    }
}
