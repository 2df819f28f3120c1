//! Checks that a vote survives a crash. A replica that forgets its vote could vote twice in one
//! epoch (Raft term) and allow two leaders.
//!
//! Clients see the epoch only in a replica's status. So the test kills a replica as soon as it
//! reports an epoch in which it voted, restarts it alone, and checks that it does not report an
//! earlier one.

use std::time::{Duration, Instant};

use stoa_store::RaftRole;

use crate::fault_test::TestReport;
use crate::node::StoreNodeClient;
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestError, TestResult, error, wait};

/// Timeout for a vote after the leader is killed.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for an isolated replica to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);
/// Poll interval, far below the injected message delay.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Delays messages between replicas, so that a vote is granted well before any later message
/// arrives.
const PEER_DELAY_FAILPOINT: &str = "peer-send=delay:60";

/// Parameters of the vote test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of elections to interrupt.
    #[arg(long, default_value_t = 20)]
    pub elections: usize,
    /// Failpoints for all nodes, used to show that an injected bug is caught.
    #[arg(skip)]
    pub failpoints: String,
}

/// Runs the test.
///
/// # Errors
/// Fails if a replica forgets an epoch in which it voted.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let faults = [PEER_DELAY_FAILPOINT, &options.failpoints].join(",");
    let mut cluster =
        StoreCluster::start(StoreClusterConfig::new(3, root.path()).failpoints(&faults)).await?;
    for election in 1..=options.elections {
        let result = interrupt_election(&mut cluster, election).await;
        result.map_err(|error| error.context(&format!("election {election}")))?;
    }
    cluster.wait_converged().await?;
    Ok(TestReport {
        summary: format!(
            "{} elections interrupted: no replica forgot an epoch in which it had voted",
            options.elections
        ),
        measurements: Vec::new(),
    })
}

async fn interrupt_election(cluster: &mut StoreCluster, election: usize) -> TestResult<()> {
    let leader = cluster.leader().await?;
    let epoch = cluster.client(&leader)?.status().await?.status.epoch;
    cluster.kill(&leader).await?;
    let (voter, voted) = wait_for_voter(cluster, epoch).await?;
    cluster.kill_all().await?;
    eprintln!("election {election}: `{voter}` reported epoch {voted}, and all were killed");
    cluster.restart(&voter)?;
    let known = isolated_epoch(&cluster.client(&voter)?).await?;
    error::ensure(known >= voted, || {
        format!("`{voter}` had voted in epoch {voted} and came back in epoch {known}")
    })?;
    for name in cluster.names() {
        if name != voter {
            cluster.restart(&name)?;
        }
    }
    cluster.wait_ready().await
}

/// Returns the first follower that reports a later epoch, and that epoch.
async fn wait_for_voter(cluster: &StoreCluster, epoch: u64) -> TestResult<(String, u64)> {
    let start = Instant::now();
    while start.elapsed() < VOTE_TIMEOUT {
        for (name, report) in cluster.statuses().await {
            let status = report.status;
            if status.role == RaftRole::Follower && status.epoch > epoch {
                return Ok((name, status.epoch));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(TestError::new(format!(
        "no replica voted within {VOTE_TIMEOUT:?}"
    )))
}

/// Returns the epoch of a replica that is running alone.
async fn isolated_epoch(client: &StoreNodeClient) -> TestResult<u64> {
    wait::until("the replica's status", STATUS_TIMEOUT, async || {
        Ok(client.status().await?.status.epoch)
    })
    .await
}
