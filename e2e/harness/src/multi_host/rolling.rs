//! Rolling restart and rolling upgrade of servers and agents under load.

use std::path::Path;

use super::cluster::{AGENTS, MultiHostCluster, SERVERS};
use super::load::BackgroundLoad;
use super::{Options, verify, write_outage};
use crate::fault_test::TestReport;
use crate::{TestError, TestResult};

/// Any upgrade order is supported. This one mixes old and new servers and agents.
pub(super) const UPGRADE_ORDER: [&str; 5] = ["a4", "s2", "s1", "a5", "s3"];

/// A rolling restart.
pub(super) async fn restart(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let load = BackgroundLoad::start(&cluster, "work").await?;
    load.wait_for_acks(50, 5).await?;
    load.take_longest_outage();
    for name in SERVERS.into_iter().chain(AGENTS) {
        restart_node(&mut cluster, name).await?;
    }
    let measurements = vec![write_outage(&load, "all restarted")];
    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    cluster.finish();
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// A rolling upgrade from the older binary.
pub(super) async fn upgrade(options: &Options) -> TestResult<TestReport> {
    let old = options.old.as_deref();
    let old = old
        .ok_or_else(|| TestError::new("the upgrade scenario needs an older binary: --old PATH"))?;
    let mut cluster = MultiHostCluster::start(options, old).await?;
    let load = BackgroundLoad::start(&cluster, "work").await?;
    load.wait_for_acks(50, 5).await?;
    load.take_longest_outage();
    roll_out(&mut cluster, &options.stoa, UPGRADE_ORDER).await?;
    let measurements = vec![write_outage(&load, "upgrade")];
    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    cluster.finish();
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Restarts these nodes with another binary, one at a time.
pub(super) async fn roll_out(
    cluster: &mut MultiHostCluster,
    stoa: &Path,
    order: impl IntoIterator<Item = &str>,
) -> TestResult<()> {
    cluster.set_binary(stoa);
    for name in order {
        let step = restart_node(cluster, name).await;
        step.map_err(|error| error.context(&format!("{name} with {}", stoa.display())))?;
    }
    Ok(())
}

/// Restarts a node gracefully and waits until it is working again.
async fn restart_node(cluster: &mut MultiHostCluster, name: &str) -> TestResult<()> {
    cluster.stop(name).await?;
    cluster.restart(name)?;
    if AGENTS.contains(&name) {
        cluster.run_probe_task(name).await?;
        return cluster.wait_agents_ready().await;
    }
    cluster.wait_server_ready(name).await?;
    cluster.wait_all_voters(SERVERS.len()).await
}
