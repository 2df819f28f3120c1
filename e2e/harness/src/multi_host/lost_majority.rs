//! Permanent loss of two of three servers. The operator recovers a single-member cluster from the
//! third, and new servers join it.

use std::collections::BTreeSet;
use std::time::Instant;

use super::cluster::MultiHostCluster;
use super::load::{AcknowledgedOps, BackgroundLoad, launch_all};
use super::{Options, verify};
use crate::Measurement;
use crate::TestResult;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};

/// Number of tasks that keep running for several seconds during the outage.
const LONG_TASKS: usize = 8;

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let mut acked = load_before_loss(&cluster).await?;
    // Keep a follower, which may be behind the leader.
    let (leader, [survivor, follower]) = cluster.leader_and_followers().await?;
    cluster.wait_converged().await?;

    let lost = Instant::now();
    for name in [&leader, &follower] {
        cluster.kill(name).await?;
        cluster.wipe(name)?;
    }
    recover(&mut cluster, &survivor).await?;
    let recovered = lost.elapsed();
    let load = BackgroundLoad::start_at(&cluster, "alone", &[&survivor]).await?;
    load.wait_for_acks(50, 3).await?;
    for name in [&leader, &follower] {
        cluster.join(name, &survivor)?;
        cluster.wait_server_ready(name).await?;
    }

    acked.merge(load.stop().await);
    let summary = verify::final_state(&mut cluster, &acked).await?;
    cluster.finish();
    let name = "from the loss until the survivor serves again";
    let measurements = vec![Measurement::new(
        name,
        milliseconds(recovered),
        "ms",
        PerfTarget::None,
    )];
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Generates load before the loss, and starts tasks that outlast it.
async fn load_before_loss(cluster: &MultiHostCluster) -> TestResult<AcknowledgedOps> {
    let load = BackgroundLoad::start(cluster, "before").await?;
    load.wait_for_acks(200, 5).await?;
    let mut acked = load.stop().await;
    let long: BTreeSet<String> = launch_all(cluster, "long", LONG_TASKS, "8").await?;
    acked.tasks.extend(long);
    Ok(acked)
}

/// Runs the runbook's recovery procedure. The server restarts with its original arguments.
async fn recover(cluster: &mut MultiHostCluster, survivor: &str) -> TestResult<()> {
    cluster.stop(survivor).await?;
    let dir = cluster.data_dir(survivor).display().to_string();
    cluster
        .stoa(&["member", "recover", "--data-dir", &dir, "--yes"])
        .await?;
    cluster.restart(survivor)?;
    cluster.wait_server_ready(survivor).await
}
