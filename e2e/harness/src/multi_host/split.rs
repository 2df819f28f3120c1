//! A recovery whose old majority returns: first behind a partition, and then without one. Both sides
//! must report the split, exactly one must accept writes, and none may stop before an administrator
//! has decided. The writes of the side that loses must be in its snapshot.

use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;

use super::cluster::{AGENTS, MultiHostCluster, SERVERS};
use super::load::AcknowledgedOps;
use super::{Options, verify};
use crate::fault_test::TestReport;
use crate::problems::ProblemState::{Gone, Listed};
use crate::{TestResult, connect, error, objects, problems, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

const SURVIVOR: &str = "s1";
const LEFT_BEHIND: [&str; 2] = ["s2", "s3"];

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    write(&cluster, SURVIVOR, "before").await?;
    let first = Box::pin(return_behind_partition(&mut cluster)).await;
    first.map_err(|error| error.context("behind a partition"))?;
    let second = Box::pin(return_without_partition(&mut cluster)).await;
    second.map_err(|error| error.context("without a partition"))?;

    let kept = ["before", "original", "original-later", "kept", "kept-later"];
    let acked = AcknowledgedOps {
        writes: kept.map(str::to_owned).into(),
        ..AcknowledgedOps::default()
    };
    let summary = verify::final_state(&mut cluster, &acked).await?;
    cluster.finish();
    Ok(TestReport {
        summary,
        measurements: Vec::new(),
    })
}

/// Both sides write before they meet. The old majority goes on, and is kept.
async fn return_behind_partition(cluster: &mut MultiHostCluster) -> TestResult<()> {
    for name in SERVERS {
        cluster.kill(name).await?;
    }
    recover(cluster).await?;
    write(cluster, SURVIVOR, "recovered").await?;
    run_tasks(cluster).await?;
    for name in LEFT_BEHIND {
        cluster.drop_traffic(name, SURVIVOR)?;
        cluster.drop_traffic(SURVIVOR, name)?;
        cluster.restart(name)?;
    }
    write(cluster, "s2", "original").await?;

    cluster.heal()?;
    for name in SERVERS {
        expect_reported(cluster, name).await?;
    }
    expect_refusal(cluster, SURVIVOR).await?;
    for name in SERVERS {
        cluster.kill(name).await?;
        cluster.restart(name)?;
        expect_reported(cluster, name).await?;
    }
    expect_refusal(cluster, SURVIVOR).await?;
    write(cluster, "s2", "original-later").await?;
    // The agents have followed the side that writes.
    run_tasks(cluster).await?;

    expect_in_snapshot(cluster, SURVIVOR, "recovered").await?;
    keep(cluster, "original", "s2", &[SURVIVOR]).await
}

/// The old servers have a write that the survivor lacks. They wait, and the recovered cluster is kept.
async fn return_without_partition(cluster: &mut MultiHostCluster) -> TestResult<()> {
    cluster.kill(SURVIVOR).await?;
    write(cluster, "s2", "lacked").await?;
    for name in LEFT_BEHIND {
        cluster.kill(name).await?;
    }
    recover(cluster).await?;

    cluster.restart("s2")?;
    expect_reported(cluster, SURVIVOR).await?;
    write(cluster, SURVIVOR, "kept").await?;
    cluster.restart("s3")?;
    for name in LEFT_BEHIND {
        expect_reported(cluster, name).await?;
        expect_refusal(cluster, name).await?;
    }
    write(cluster, SURVIVOR, "kept-later").await?;
    run_tasks(cluster).await?;

    expect_in_snapshot(cluster, "s2", "lacked").await?;
    keep(cluster, "recovered", SURVIVOR, &LEFT_BEHIND).await
}

async fn recover(cluster: &mut MultiHostCluster) -> TestResult<()> {
    let dir = cluster.data_dir(SURVIVOR).display().to_string();
    let args = ["member", "recover", "--data-dir", &dir, "--yes"];
    cluster.stoa(&args).await?;
    cluster.restart(SURVIVOR)?;
    cluster.wait_server_ready(SURVIVOR).await
}

/// Decides at the winner, and replaces the losers once they have stopped.
async fn keep(
    cluster: &mut MultiHostCluster,
    side: &str,
    winner: &str,
    losers: &[&str],
) -> TestResult<()> {
    let args = ["member", "resolve", "--keep", side];
    for name in losers {
        let refused = stoa_at(cluster, name, &args).await.is_err();
        error::ensure(refused, || format!("{name} has given its own side up"))?;
    }
    stoa_at(cluster, winner, &args).await?;
    for name in losers {
        cluster.wait_exited(name).await?;
    }
    problems::expect(&cluster.client(winner).await?, "ClusterSplit", Gone).await?;

    for name in losers {
        cluster.wipe(name)?;
        cluster.join(name, winner)?;
        cluster.wait_server_ready(name).await?;
    }
    cluster.wait_all_voters(SERVERS.len()).await?;
    cluster.wait_converged().await.map(drop)
}

async fn run_tasks(cluster: &mut MultiHostCluster) -> TestResult<()> {
    for agent in AGENTS {
        cluster.run_probe_task(agent).await?;
    }
    Ok(())
}

async fn try_write(cluster: &MultiHostCluster, server: &str, name: &str) -> TestResult<()> {
    let mut map = ConfigMap::default();
    map.metadata.name = Some(name.to_owned());
    let client = cluster.client(server).await?;
    objects::create(&client, &map).await.map(drop)
}

async fn write(cluster: &MultiHostCluster, server: &str, name: &str) -> TestResult<()> {
    let path = format!(
        "/api/v1/namespaces/{}/configmaps/{name}",
        objects::NAMESPACE
    );
    wait::until(&format!("{server} to store {name}"), TIMEOUT, async || {
        let Err(refusal) = try_write(cluster, server, name).await else {
            return Ok(());
        };
        // The response to an earlier attempt may have been lost.
        let stored = connect::get_text(&cluster.client(server).await?, &path).await;
        stored.map(drop).or(Err(refusal))
    })
    .await
}

async fn expect_refusal(cluster: &MultiHostCluster, server: &str) -> TestResult<()> {
    let outcome = try_write(cluster, server, "refused").await;
    let text = outcome.map_or_else(|error| error.to_string(), |()| "stored".to_owned());
    error::ensure(text.contains("member resolve"), || {
        format!("{server} must refuse writes: {text}")
    })
}

async fn expect_reported(cluster: &MultiHostCluster, server: &str) -> TestResult<()> {
    let client = cluster.client(server).await?;
    let listed = problems::expect(&client, "ClusterSplit", Listed).await;
    listed.map_err(|error| error.context(server))
}

async fn expect_in_snapshot(
    cluster: &MultiHostCluster,
    server: &str,
    name: &str,
) -> TestResult<()> {
    let file = cluster.shared_path(&format!("{name}.stoa"));
    let path = file.display().to_string();
    stoa_at(cluster, server, &["snapshot", "save", &path]).await?;

    let suffix = format!("/configmaps/{}/{name}", objects::NAMESPACE);
    let mut is_saved = false;
    stoa_store::backup::scan(&file, |items| {
        is_saved |= items
            .iter()
            .any(|item| item.key.ends_with(suffix.as_bytes()));
    })?;
    error::ensure(is_saved, || {
        format!("the snapshot of {server} lacks {name}")
    })
}

async fn stoa_at(cluster: &MultiHostCluster, server: &str, args: &[&str]) -> TestResult<String> {
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig(server).display());
    let url = format!("--server=https://{}", cluster.address(server, 7443)?);
    cluster
        .stoa(&[args, &[kubeconfig.as_str(), url.as_str()]].concat())
        .await
}
