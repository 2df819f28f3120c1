//! Checks that a vote survives a crash. A replica that forgets its vote could vote twice in one
//! epoch (Raft term) and allow two leaders.
//!
//! Clients see the epoch only in a replica's status. So the test kills a replica as soon as it
//! reports an epoch in which it voted, restarts it alone, and checks that it does not report an
//! earlier one.

use std::time::{Duration, Instant};

use store::RaftRole;

use crate::fault_test::TestReport;
use crate::node::StoreNodeClient;
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestError, TestResult, error, wait};

/// Timeout for a vote after the leader is killed.
const VOTE_MAX: Duration = Duration::from_secs(20);
/// Timeout for an isolated replica to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);
/// Poll interval, far below the injected message delay.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Delays messages between replicas, so that a vote is granted well before any later message
/// arrives.
const SLOW: &str = "peer-send=delay:60";

/// Parameters of the vote test.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of elections to interrupt.
    pub elections: usize,
    /// Failpoints for all nodes, used to show that an injected bug is caught.
    pub faults: String,
}

/// Runs the test.
///
/// # Errors
/// Fails if a replica forgets an epoch in which it voted.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let faults = [SLOW, &options.faults].join(",");
    let mut stores =
        StoreCluster::start(StoreClusterConfig::new(3, root.path()).faults(&faults)).await?;
    for election in 1..=options.elections {
        let held = interrupt_election(&mut stores, election).await;
        held.map_err(|fault| fault.context(&format!("election {election}")))?;
    }
    stores.converged().await?;
    Ok(TestReport {
        summary: format!(
            "{} elections interrupted: no replica forgot an epoch in which it had voted",
            options.elections
        ),
        measurements: Vec::new(),
    })
}

async fn interrupt_election(stores: &mut StoreCluster, election: usize) -> TestResult<()> {
    let leader = stores.leader().await?;
    let epoch = stores.client(&leader)?.status().await?.status.epoch;
    stores.kill(&leader).await?;
    let (voter, voted) = voter(stores, epoch).await?;
    stores.kill_all().await?;
    eprintln!("election {election}: `{voter}` reported epoch {voted}, and all were killed");
    stores.restart(&voter)?;
    let known = alone(&stores.client(&voter)?).await?;
    error::ensure(known >= voted, || {
        format!("`{voter}` had voted in epoch {voted} and came back in epoch {known}")
    })?;
    for name in stores.names() {
        if name != voter {
            stores.restart(&name)?;
        }
    }
    stores.ready().await
}

/// Returns the first follower that reports a later epoch, and that epoch.
async fn voter(stores: &StoreCluster, epoch: u64) -> TestResult<(String, u64)> {
    let start = Instant::now();
    while start.elapsed() < VOTE_MAX {
        for (name, report) in stores.statuses().await {
            let status = report.status;
            if status.role == RaftRole::Follower && status.epoch > epoch {
                return Ok((name, status.epoch));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(TestError::new(format!(
        "no replica voted within {VOTE_MAX:?}"
    )))
}

/// Returns the epoch of a replica that is running alone.
async fn alone(client: &StoreNodeClient) -> TestResult<u64> {
    wait::until("the replica's status", STATUS_TIMEOUT, async || {
        Ok(client.status().await?.status.epoch)
    })
    .await
}
