//! A host that cannot start a run takes none, and the work that it has dropped runs elsewhere.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::DeleteParams;
use kube::{Api, Client};
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, problems, wait};
use stoa_manifests::kinds::{Constraint, ConstraintOperator, Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState::{Dropped, Failed, Finished, Running};
use stoa_manifests::lifecycle::{AWAITS_OTHER_AGENT, HOST_FAILED};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn work_is_not_charged_for_a_broken_host() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 2).resources("cpus=1;mem=1Gi");
        let cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "lab", 1.0).await?;
        Box::pin(a_bad_task_fails_and_blames_no_host(&client)).await?;
        Box::pin(a_task_waits_for_the_host_that_has_its_program(
            &cluster, &client,
        ))
        .await?;
        Box::pin(a_host_without_its_directory_takes_no_work(
            &cluster, &client,
        ))
        .await?;
        cluster.finish();
        Ok(())
    });
}

fn on(agent: &str, mut task: Task) -> Task {
    task.spec.constraints.push(Constraint {
        attribute: "agent".to_owned(),
        operator: ConstraintOperator::In,
        values: vec![agent.to_owned()],
    });
    task
}

/// Returns a task whose program is a file in its agent's data directory.
fn needs_tool(name: &str) -> Task {
    let mut task = objects::task(name, "lab", "", "1");
    task.spec.command = ["../../tool", "-c", "true"].map(str::to_owned).to_vec();
    task
}

async fn wait_for_status(
    client: &Client,
    name: &str,
    is_wanted: fn(&TaskStatus) -> bool,
) -> TestResult<()> {
    wait::until(&format!("the status of {name}"), TIMEOUT, async || {
        let task = objects::tasks(client).get(name).await?;
        let status = task.status.unwrap_or_default();
        error::ensure(is_wanted(&status), || format!("{status:?}"))
    })
    .await
}

async fn a_bad_task_fails_and_blames_no_host(client: &Client) -> TestResult<()> {
    for (task, attempt) in [(on("a1", needs_tool("one")), 0), (needs_tool("any"), 1)] {
        let name = objects::create(client, &task).await?.metadata.name;
        let name = name.unwrap_or_default();
        let failed = objects::wait_for_state(client, &name, Failed, TIMEOUT).await?;
        let status = failed.status.unwrap_or_default();
        assert_eq!(status.reason.as_deref(), Some("LaunchFailed"));
        assert_eq!(status.attempt, attempt, "{status:?}");
    }
    let all = problems::summaries(client).await?;
    assert!(!all.concat().contains("StartsFailing"), "{all:?}");
    Ok(())
}

async fn a_task_waits_for_the_host_that_has_its_program(
    cluster: &TestCluster,
    client: &Client,
) -> TestResult<()> {
    symlink("/bin/sh", cluster.data_dir("a2").join("tool"))?;
    let busy = on("a2", objects::task("busy", "lab", "sleep 600", "1"));
    objects::create(client, &busy).await?;
    objects::wait_for_state(client, "busy", Running, TIMEOUT).await?;
    objects::create(client, &needs_tool("moves")).await?;
    wait_for_status(client, "moves", |status| {
        status.reason.as_deref() == Some(AWAITS_OTHER_AGENT) && status.waiting.is_some()
    })
    .await?;

    let tasks = objects::tasks(client);
    tasks.delete("busy", &DeleteParams::default()).await?;
    let moved = objects::wait_for_state(client, "moves", Finished, TIMEOUT).await?;
    let status = moved.status.unwrap_or_default();
    assert_eq!(status.process.map(|run| run.since), Some(status.attempt));
    problems::expect(client, "SomeStartsFailing: agent/a1", Listed).await
}

async fn a_host_without_its_directory_takes_no_work(
    cluster: &TestCluster,
    client: &Client,
) -> TestResult<()> {
    // To the agent, this is what an unmounted disk looks like.
    let lock = cluster.data_dir("a2").join("lock");
    let away = lock.with_extension("away");
    fs::rename(&lock, &away)?;
    let task = on("a2", objects::task("waits", "lab", "true", "1"));
    objects::create(client, &task).await?;
    problems::expect(client, "StartsFailing: agent/a2", Listed).await?;
    let node = Api::<Node>::all(client.clone()).get("a2").await?;
    let conditions = node.status.and_then(|status| status.conditions);
    let mut conditions = conditions.into_iter().flatten();
    assert!(conditions.any(|one| one.type_ == "Ready" && one.status == "False"));
    wait_for_status(client, "waits", |status| status.waiting.is_some()).await?;

    fs::rename(&away, &lock)?;
    let ran = objects::wait_for_state(client, "waits", Finished, TIMEOUT).await?;
    for run in ran.status.unwrap_or_default().earlier_runs {
        assert_eq!(
            (run.state, run.reason.as_deref()),
            (Dropped, Some(HOST_FAILED))
        );
    }
    problems::expect(client, "StartsFailing: agent/a2", Gone).await
}
