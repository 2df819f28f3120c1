//! Measures how fast a replica of a large store restarts, and how writes slow down while a wiped
//! replica catches up.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use stoa_store::{Txn, TxnOp};

use crate::Measurement;
use crate::fault_test::TestReport;
use crate::fault_test::load::{WriteLoad, WriteLoadConfig, WriteLog, key, now_ms, value};
use crate::measurement::{PerfTarget, milliseconds, percentile};
use crate::node::StoreNodeClient;
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestError, TestResult};

/// Items per transaction, and concurrent transactions, when filling the store.
const FILL_BATCH: u64 = 100;
const FILL_CONCURRENCY: usize = 16;
/// Duration of the baseline measurement without faults.
const BASELINE_DURATION: Duration = Duration::from_secs(15);
/// Targets: seconds from process start to first read, and the maximum slowdown of writes.
const COLD_START_MAX_S: f64 = 5.0;
const SLOWDOWN_MAX: f64 = 2.0;

/// Parameters of the catch-up test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of items in the store.
    #[arg(long, default_value_t = 1_000_000)]
    pub items: u64,
    /// Size of each value in bytes.
    #[arg(long = "value", value_name = "VALUE", default_value_t = 1_024)]
    pub value_bytes: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 2_000)]
    pub rate: u32,
    /// Duration of the baseline measurement without faults.
    #[arg(skip = BASELINE_DURATION)]
    pub baseline_duration: Duration,
}

/// Fills the store, restarts a follower, then wipes it and lets it rejoin.
///
/// # Errors
/// Fails if the node does not recover or the replicas differ.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let mut cluster = StoreCluster::start(StoreClusterConfig::new(3, root.path())).await?;
    let start = Instant::now();
    fill(&cluster.client(&cluster.leader().await?)?, options).await?;
    cluster.wait_converged().await?;
    eprintln!("{} items after {:.1?}", options.items, start.elapsed());

    let victim = follower(&cluster).await?;
    let cold = cold_start(&mut cluster, &victim).await?;
    eprintln!("`{victim}` served {cold:.1?} after its start");

    let writers = other_clients(&cluster, &victim)?;
    let quiet = WriteLoad::start(writers.clone(), load_config(options, options.items));
    tokio::time::sleep(options.baseline_duration).await;
    let quiet = quiet.stop().await?;

    cluster.kill(&victim).await?;
    cluster.wipe(&victim)?;
    let load = WriteLoad::start(writers, load_config(options, quiet.next_number));
    let start = Instant::now();
    cluster.rejoin(&victim).await?;
    cluster.wait_serving(&victim).await?;
    let took = start.elapsed();
    let busy = load.stop().await?;
    let end = cluster.wait_converged().await?;
    let failed = quiet.failed.len() + busy.failed.len();
    Ok(TestReport {
        summary: format!(
            "{} items of {} bytes: a wiped replica caught up under {} writes a second, {failed} \
             failed; revision {}, digest {:032x} everywhere",
            options.items, options.value_bytes, options.rate, end.revision, end.digest
        ),
        measurements: measurements(cold, took, &quiet, &busy),
    })
}

fn load_config(options: &Options, first_number: u64) -> WriteLoadConfig {
    WriteLoadConfig {
        rate: options.rate,
        keys: options.items,
        value_bytes: options.value_bytes,
        first_number,
    }
}

async fn fill(client: &StoreNodeClient, options: &Options) -> TestResult<()> {
    let batches = (0..options.items).step_by(usize::try_from(FILL_BATCH).unwrap_or(1));
    let writes = batches.map(async |first| {
        let last = options.items.min(first + FILL_BATCH);
        let put = |number| TxnOp::Put {
            key: key(number),
            value: value(number, options.value_bytes),
        };
        let txn = Txn {
            request_id: 0,
            stamp_ms: now_ms(),
            guards: Vec::new(),
            ops: (first..last).map(put).collect(),
        };
        client.txn(txn).await.map(drop)
    });
    let writes = stream::iter(writes).buffer_unordered(FILL_CONCURRENCY);
    Ok(writes.try_collect::<()>().await?)
}

async fn follower(cluster: &StoreCluster) -> TestResult<String> {
    let leader = cluster.leader().await?;
    let mut names = cluster.names().into_iter();
    let follower = names.find(|name| *name != leader);
    follower.ok_or_else(|| TestError::new("there is no follower"))
}

fn other_clients(cluster: &StoreCluster, victim: &str) -> TestResult<Vec<StoreNodeClient>> {
    let names = cluster.names();
    let others = names.iter().filter(|name| *name != victim);
    others.map(|name| cluster.client(name)).collect()
}

async fn cold_start(cluster: &mut StoreCluster, name: &str) -> TestResult<Duration> {
    cluster.stop(name).await?;
    let start = Instant::now();
    cluster.restart(name)?;
    cluster.wait_serving(name).await?;
    Ok(start.elapsed())
}

fn measurements(
    cold: Duration,
    took: Duration,
    quiet: &WriteLog,
    busy: &WriteLog,
) -> Vec<Measurement> {
    let p99 = |log: &WriteLog| {
        let latencies = log
            .acks
            .iter()
            .map(|ack| ack.acked_at.duration_since(ack.sent_at));
        milliseconds(percentile(&latencies.collect::<Vec<_>>(), 99))
    };
    let (quiet, busy) = (p99(quiet), p99(busy));
    let target = PerfTarget::AtMost((quiet * SLOWDOWN_MAX).round());
    vec![
        Measurement::new(
            "start of a replica's process to its first read",
            cold.as_secs_f64(),
            "s",
            PerfTarget::AtMost(COLD_START_MAX_S),
        ),
        Measurement::new("writes without faults, p99", quiet, "ms", PerfTarget::None),
        Measurement::new("writes while a replica catches up, p99", busy, "ms", target),
        Measurement::new(
            "an empty replica to its first read",
            took.as_secs_f64(),
            "s",
            PerfTarget::None,
        ),
    ]
}
