//! Rolling restart of all nodes under load. A client that retries once must see no error, and
//! writes must barely stall.

use std::time::Duration;

use crate::Measurement;
use crate::fault_test::TestReport;
use crate::fault_test::kills::verify_all;
use crate::fault_test::load::{AckedWrite, WriteLoad, WriteLoadConfig};
use crate::measurement::{PerfTarget, milliseconds};
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestResult, error};

/// Target for the longest gap between two acknowledged writes.
const GAP_MAX_MS: f64 = 300.0;

/// Parameters of the rolling restart test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of rolling restarts of all nodes.
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 1_000)]
    pub rate: u32,
}

/// Runs the test.
///
/// # Errors
/// Fails if a request fails or a guarantee is violated.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let mut cluster = StoreCluster::start(StoreClusterConfig::new(3, root.path())).await?;
    let config = WriteLoadConfig {
        rate: options.rate,
        keys: u64::MAX,
        value_bytes: 100,
        first_number: 0,
    };
    let load = WriteLoad::start(cluster.clients(), config);
    for round in 1..=options.rounds {
        for name in cluster.names() {
            let led = cluster.leader().await? == name;
            cluster.stop(&name).await?;
            cluster.restart(&name)?;
            cluster.wait_serving(&name).await?;
            // A write that this restart has interrupted must not lose its only retry to the next.
            load.wait_for_in_flight().await?;
            let role = if led { "the leader" } else { "a follower" };
            eprintln!("round {round}: `{name}`, {role}, was stopped and is back");
        }
    }
    let log = load.stop().await?;
    let end = cluster.wait_converged().await?;
    error::ensure(log.failed.is_empty(), || {
        let (failed, first) = (log.failed.len(), log.failed.first());
        format!("{failed} writes failed in spite of a retry, the first: {first:?}")
    })?;
    verify_all(&cluster, &log).await?;
    let gap = milliseconds(longest_gap(&log.acks));
    Ok(TestReport {
        summary: format!(
            "{} rolling restarts: {} writes, none failed, all are on all replicas; revision {}, \
             digest {:032x} everywhere",
            options.rounds,
            log.acks.len(),
            end.revision,
            end.digest
        ),
        measurements: vec![Measurement::new(
            "longest time between two acknowledged writes",
            gap,
            "ms",
            PerfTarget::AtMost(GAP_MAX_MS),
        )],
    })
}

fn longest_gap(acks: &[AckedWrite]) -> Duration {
    let pairs = acks
        .windows(2)
        .map(|pair| (pair[0].acked_at, pair[1].acked_at));
    let gaps = pairs.map(|(earlier, later)| later.saturating_duration_since(earlier));
    gaps.max().unwrap_or_default()
}
