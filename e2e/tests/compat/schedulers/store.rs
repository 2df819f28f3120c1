//! The example `replicated_store`.

use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, objects};

use super::{apply, example, framework, start, wait_for};

/// Prints how often it has started on its data, and crashes when it finds the file `$0-AGENT`.
const MEMBER: &str = "echo >> data/starts; echo starts=$(wc -l < data/starts); \
    until [ -e $0-$STOA_AGENT ]; do sleep 0.5; done; rm $0-$STOA_AGENT; exit 1";

const LIST_ALL: &str = "get tasks,volumes,reservations -o name";

pub(super) async fn keeps_its_data() -> TestResult<()> {
    let mut cluster =
        TestCluster::start(ClusterConfig::new(1, 3).resources("cpus=2;mem=1Gi;disk=1Gi")).await?;
    let server = cluster.leader().await?;
    apply(&cluster, &framework()).await?;
    let crash = cluster.root().join("crash").display().to_string();
    let program = example(
        "replicated_store",
        &["mine", "run", "sh", "-c", MEMBER, &crash],
    )?;
    let mut scheduler = start(&cluster, &server, &program, "store.log")?;
    for member in 0..3 {
        wait_for_start(&cluster, member, 1).await?;
    }
    let agent = wait_for(
        &cluster,
        "get volume/mine-0 -o jsonpath={.spec.agent}",
        |_| true,
    )
    .await?;

    // The neighbour would take every CPU of the pool that a member leaves.
    let mut neighbour = vec![json!(objects::framework("batch", "mine"))];
    for n in 0..6 {
        let mut task = json!(objects::task(
            &format!("busy-{n}"),
            "batch",
            "exec sleep 1000",
            "1"
        ));
        task["spec"]["restartPolicy"] = "Always".into();
        task["metadata"]["labels"] = json!({"app": "busy"});
        neighbour.push(task);
    }
    apply(&cluster, &neighbour).await?;
    wait_for(&cluster, "get tasks", |it| {
        it.matches("Running").count() == 6
    })
    .await?;
    std::fs::write(format!("{crash}-{agent}"), "")?;
    wait_for_start(&cluster, 0, 2).await?;

    cluster
        .stoa(&["drain", &agent, "--timeout=90s"])
        .await?
        .ok()?;
    wait_for(&cluster, "why task/mine-0", |it| {
        it.contains("which has its data")
    })
    .await?;
    scheduler.stop().await?;
    scheduler.restart(None)?;
    cluster.stoa(&["uncordon", &agent]).await?.ok()?;
    wait_for_start(&cluster, 0, 3).await?;

    lose_disk(&mut cluster, &agent).await?;

    scheduler.stop().await?;
    let _uninstall = start(
        &cluster,
        &server,
        &example("replicated_store", &["mine", "uninstall"])?,
        "uninstall.log",
    )?;
    wait_for(&cluster, LIST_ALL, str::is_empty).await?;
    for agent in ["a1", "a2", "a3"] {
        assert_eq!(
            std::fs::read_dir(cluster.data_dir(agent).join("persistent"))?.count(),
            0
        );
    }
    cluster.finish();
    Ok(())
}

async fn wait_for_start(cluster: &TestCluster, member: u32, starts: u32) -> TestResult<String> {
    wait_for(cluster, &format!("logs task/mine-{member}"), |it| {
        it.ends_with(&format!("starts={starts}"))
    })
    .await
}

/// The host of the first member returns with an empty disk. Only that member is replaced.
async fn lose_disk(cluster: &mut TestCluster, agent: &str) -> TestResult<()> {
    cluster
        .stoa(&["delete", "tasks", "-l", "app=busy"])
        .await?
        .ok()?;
    cluster
        .stoa(&["drain", agent, "--timeout=90s"])
        .await?
        .ok()?;
    cluster.stop(agent).await?;
    let dir = cluster.data_dir(agent);
    std::fs::rename(dir.join("persistent"), cluster.root().join("old-disk"))?;
    cluster.restart(agent)?;
    cluster.stoa(&["uncordon", agent]).await?.ok()?;
    wait_for_start(cluster, 3, 1).await?;
    wait_for(cluster, LIST_ALL, |it| {
        it.lines().count() == 9 && !it.contains("mine-0")
    })
    .await?;
    for member in 1..3 {
        wait_for_start(cluster, member, 1).await?;
    }
    Ok(())
}
