//! Temporary loss of the leader: it is killed, disconnected or frozen.

use std::time::Duration;

use super::cluster::{MultiHostCluster, SERVERS};
use super::load::BackgroundLoad;
use super::{Options, verify, write_outage};
use crate::TestResult;
use crate::fault_test::TestReport;
use crate::problems::ProblemState::{Gone, Listed};

/// Duration of a freeze, far longer than the election timeout.
const FREEZE_DURATION: Duration = Duration::from_secs(10);

/// How a server fails.
#[derive(Clone, Copy, Debug)]
enum ServerFailure {
    /// SIGKILL.
    Killed,
    /// Its host's link goes down, so its peers get no connection reset.
    LinkDown,
    /// SIGSTOP: its connections stay open.
    Frozen,
}

/// Kills the leader, then disconnects the next leader.
pub(super) async fn run_lost(options: &Options) -> TestResult<TestReport> {
    run(options, &[ServerFailure::Killed, ServerFailure::LinkDown]).await
}

/// Freezes the leader.
pub(super) async fn run_frozen(options: &Options) -> TestResult<TestReport> {
    run(options, &[ServerFailure::Frozen]).await
}

async fn run(options: &Options, losses: &[ServerFailure]) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let load = BackgroundLoad::start(&cluster, "work").await?;
    load.wait_for_acks(50, 3).await?;
    let mut measurements = Vec::new();
    for loss in losses {
        cluster.wait_all_voters(SERVERS.len()).await?;
        let leader = cluster.leader().await?;
        load.take_longest_outage();
        loss.inject(&mut cluster, &leader).await?;
        load.wait_resumed().await?;
        if matches!(loss, ServerFailure::Frozen) {
            tokio::time::sleep(FREEZE_DURATION).await;
        }
        cluster
            .expect_problem(&format!("Unreachable: server {leader}"), Listed)
            .await?;
        loss.heal(&mut cluster, &leader)?;
        cluster.wait_server_ready(&leader).await?;
        cluster.wait_all_voters(SERVERS.len()).await?;
        cluster.expect_problem("Unreachable", Gone).await?;
        measurements.push(write_outage(&load, loss.description()));
    }
    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    cluster.finish();
    Ok(TestReport {
        summary,
        measurements,
    })
}

impl ServerFailure {
    const fn description(self) -> &'static str {
        match self {
            Self::Killed => "leader killed",
            Self::LinkDown => "leader unplugged",
            Self::Frozen => "leader frozen",
        }
    }

    async fn inject(self, cluster: &mut MultiHostCluster, name: &str) -> TestResult<()> {
        match self {
            Self::Killed => cluster.kill(name).await,
            Self::LinkDown => cluster.set_link(name, false),
            Self::Frozen => cluster.freeze(name),
        }
    }

    fn heal(self, cluster: &mut MultiHostCluster, name: &str) -> TestResult<()> {
        match self {
            Self::Killed => cluster.restart(name),
            Self::LinkDown => cluster.set_link(name, true),
            Self::Frozen => cluster.thaw(name),
        }
    }
}
