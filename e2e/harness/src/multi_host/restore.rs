//! Loses all servers and their disks, then restores a snapshot. The agents keep running, so they
//! know of tasks that have finished since the snapshot or are not in it.

use std::time::Instant;

use super::cluster::{MultiHostCluster, SERVERS};
use super::load::{BackgroundLoad, launch_all};
use super::{Options, verify};
use crate::Measurement;
use crate::TestResult;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};

/// More tasks than the agents can run at once, so the snapshot has pending, running and finished
/// ones.
const QUEUED_TASKS: usize = 30;

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let load = BackgroundLoad::start(&cluster, "before").await?;
    load.wait_for_acks(200, 8).await?;
    let mut acked = load.stop().await;
    acked
        .tasks
        .extend(launch_all(&cluster, "queued", QUEUED_TASKS, "4").await?);
    let file = cluster.shared_path("backup.stoa").display().to_string();
    cluster.stoa(&["snapshot", "save", &file]).await?;

    // Tasks created after the snapshot may be lost, but must not run twice.
    let load = BackgroundLoad::start(&cluster, "after").await?;
    load.wait_for_acks(100, 8).await?;
    load.stop().await;
    let lost = Instant::now();
    for server in SERVERS {
        cluster.kill(server).await?;
        cluster.wipe(server)?;
    }
    restore(&mut cluster, &file).await?;
    cluster.wait_agents_ready().await?;
    let restored = lost.elapsed();

    let summary = verify::final_state(&mut cluster, &acked).await?;
    cluster.finish();
    let name = "from the loss until all agents were back";
    let measurements = vec![Measurement::new(
        name,
        milliseconds(restored),
        "ms",
        PerfTarget::None,
    )];
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Runs the restore commands of the operations guide on each host.
async fn restore(cluster: &mut MultiHostCluster, file: &str) -> TestResult<()> {
    let members = cluster.initial_cluster()?;
    for server in SERVERS {
        let dir = cluster.data_dir(server).display().to_string();
        let args = ["snapshot", "restore", file, "--data-dir", &dir];
        let whose = ["--name", server, "--initial-cluster", &members];
        cluster.stoa(&[&args[..], &whose[..]].concat()).await?;
    }
    for server in SERVERS {
        cluster.restart(server)?;
    }
    for server in SERVERS {
        cluster.wait_server_ready(server).await?;
    }
    Ok(())
}
