//! Linearizability test: runs random transactions, reads and watches against all replicas while
//! they are killed, frozen and partitioned. `check`, which is independent of the store, then
//! verifies the history.

mod client;
mod convert;
mod injector;
mod recorder;
mod watcher;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::check::history::{FinalState, HistorySnapshot, RecordedEvent, RecordedHistory};
use crate::check::{self, HistorySummary};
use crate::fault_test::TestReport;
use crate::node::wire::NodeReadMode;
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestError, TestResult, nemesis, wait};

pub use injector::FaultMode;
use recorder::HistoryRecorder;
use watcher::ChangeLogRecorder;

/// Numbers of request clients and watch clients.
const CALLERS: u32 = 6;
const WATCHERS: u32 = 4;
/// Timeout for the final read after all faults are healed.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A page size that covers the whole store, which has few keys.
const PAGE_SIZE: usize = 100_000;

/// Parameters of the linearizability test.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed for the requests and faults.
    pub seed: u64,
    /// Duration in seconds.
    pub seconds: u64,
    /// Which faults to inject.
    pub fault_mode: FaultMode,
    /// Failpoints for all nodes, used to show that an injected bug is caught.
    pub failpoints: String,
}

/// Runs the workload, heals all faults and checks the history.
///
/// # Errors
/// Fails with the violations, or if the run cannot complete.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let (config, partitions) = cluster_config(options, &root);
    let mut cluster = StoreCluster::start(config).await?;
    let shared = Arc::new(HistoryRecorder::new(&cluster)?);
    let log_recorder = ChangeLogRecorder::start(Arc::clone(&shared));
    let mut clients = JoinSet::new();
    for id in 0..CALLERS {
        let seed = options.seed.wrapping_mul(1_000).wrapping_add(id.into());
        clients.spawn(client::run(Arc::clone(&shared), id, seed));
    }
    for id in CALLERS..CALLERS + WATCHERS {
        clients.spawn(watcher::run(Arc::clone(&shared), id, options.seed));
    }
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let mut injector = injector::FaultInjector::new(&mut cluster, &shared, options, partitions);
    let faults = injector.run(end).await?;
    shared.stop.cancel();
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    let end = read_final_state(&mut cluster, log_recorder).await?;
    verify(&shared.history(end), &faults)
}

/// Returns the cluster configuration, and whether partitions are available.
fn cluster_config(options: &Options, root: &tempfile::TempDir) -> (StoreClusterConfig, bool) {
    let nodes = if let FaultMode::Copies(nodes) = options.fault_mode {
        nodes
    } else {
        3
    };
    let config = StoreClusterConfig::new(nodes, root.path()).failpoints(&options.failpoints);
    // Force all checkpointed values to be read from disk.
    let config = config.limit("resident-bytes", 0);
    // Make checkpoints and log purges frequent enough to matter.
    let config = match options.fault_mode {
        FaultMode::All | FaultMode::Copies(_) => config
            .limit("checkpoint-entries", 1_000)
            .limit("keep-entries", 200),
        FaultMode::KillAll
        | FaultMode::IsolateLeader
        | FaultMode::DropWatchEvents
        | FaultMode::NoFaults => config,
    };
    match nemesis::unavailable_reason() {
        _ if !options.fault_mode.needs_partitions() => (config, false),
        None => (config.with_partitions(), true),
        Some(obstacle) => {
            eprintln!("SKIPPED: partitions, since {obstacle}");
            (config, false)
        }
    }
}

/// Reads the final state after all faults are healed.
async fn read_final_state(
    cluster: &mut StoreCluster,
    log_recorder: ChangeLogRecorder,
) -> TestResult<FinalState> {
    cluster.wait_ready().await?;
    cluster.wait_converged().await?;
    let client = cluster.client(&cluster.leader().await?)?;
    let read = wait::until("the last read", FINAL_READ_TIMEOUT, async || {
        let all = client.list(Bytes::new(), NodeReadMode::Linearizable, PAGE_SIZE, None);
        Ok(all.await?)
    })
    .await?;
    let log: Vec<RecordedEvent> = log_recorder.finish(read.revision).await?;
    let snapshot: HistorySnapshot = convert::snapshot(&read);
    Ok(FinalState { snapshot, log })
}

fn verify(history: &RecordedHistory, faults: &[String]) -> TestResult<TestReport> {
    let summary = check::verify(history).map_err(|violations| {
        let lines: Vec<_> = violations.iter().map(ToString::to_string).collect();
        TestError::new(format!(
            "{}\nfaults: {}",
            lines.join("\n"),
            faults.join("; ")
        ))
    })?;
    let HistorySummary {
        applied,
        refused,
        unknown_applied,
        without_effect,
        reads,
        events,
        changes,
        revision,
    } = summary;
    Ok(TestReport {
        summary: format!(
            "{} faults: linearizable. {applied} transactions applied, {refused} refused, of those \
             without a response {unknown_applied} applied and {without_effect} not; {reads} reads, {events} \
             watch events, {changes} changes up to revision {revision}",
            faults.len()
        ),
        measurements: Vec::new(),
    })
}
