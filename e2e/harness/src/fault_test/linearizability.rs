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
const LAST_MAX: Duration = Duration::from_secs(30);
/// A page size that covers the whole store, which has few keys.
const EVERYTHING: usize = 100_000;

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
    pub faults: String,
}

/// Runs the workload, heals all faults and checks the history.
///
/// # Errors
/// Fails with the violations, or if the run cannot complete.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let (plan, partitions) = plan(options, &root);
    let mut stores = StoreCluster::start(plan).await?;
    let shared = Arc::new(HistoryRecorder::new(&stores)?);
    let scribe = ChangeLogRecorder::start(Arc::clone(&shared));
    let mut clients = JoinSet::new();
    for id in 0..CALLERS {
        let seed = options.seed.wrapping_mul(1_000).wrapping_add(id.into());
        clients.spawn(client::run(Arc::clone(&shared), id, seed));
    }
    for id in CALLERS..CALLERS + WATCHERS {
        clients.spawn(watcher::run(Arc::clone(&shared), id, options.seed));
    }
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let mut injector = injector::FaultInjector::new(&mut stores, &shared, options, partitions);
    let faults = injector.run(end).await?;
    shared.stop.cancel();
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    let end = finish(&mut stores, scribe).await?;
    verify(&shared.history(end), &faults)
}

/// Returns the cluster configuration, and whether partitions are available.
fn plan(options: &Options, root: &tempfile::TempDir) -> (StoreClusterConfig, bool) {
    let plan = StoreClusterConfig::new(3, root.path()).faults(&options.faults);
    // Force all checkpointed values to be read from disk.
    let plan = plan.limit("resident-bytes", 0);
    // Make checkpoints and log purges frequent enough to matter.
    let plan = match options.fault_mode {
        FaultMode::Everything => plan
            .limit("checkpoint-entries", 1_000)
            .limit("keep-entries", 200),
        FaultMode::KillAll
        | FaultMode::IsolateLeader
        | FaultMode::ForgetChanges
        | FaultMode::NoFaults => plan,
    };
    match nemesis::unavailable_reason() {
        _ if !options.fault_mode.needs_partitions() => (plan, false),
        None => (plan.partitions(), true),
        Some(obstacle) => {
            eprintln!("SKIPPED: partitions, since {obstacle}");
            (plan, false)
        }
    }
}

/// Reads the final state after all faults are healed.
async fn finish(stores: &mut StoreCluster, scribe: ChangeLogRecorder) -> TestResult<FinalState> {
    stores.ready().await?;
    stores.converged().await?;
    let client = stores.client(&stores.leader().await?)?;
    let read = wait::until("the last read", LAST_MAX, async || {
        let all = client.list(Bytes::new(), NodeReadMode::Linearizable, EVERYTHING, None);
        Ok(all.await?)
    })
    .await?;
    let log: Vec<RecordedEvent> = scribe.finish(read.revision).await?;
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
        found,
        without_effect,
        reads,
        events,
        changes,
        revision,
    } = summary;
    Ok(TestReport {
        summary: format!(
            "{} faults: linearizable. {applied} transactions applied, {refused} refused, of those \
             without a response {found} applied and {without_effect} not; {reads} reads, {events} \
             watch events, {changes} changes up to revision {revision}",
            faults.len()
        ),
        measurements: Vec::new(),
    })
}
