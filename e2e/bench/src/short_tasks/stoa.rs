//! Runs the commands on a cluster with one agent, which has a CPU for each slot.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use stoa_framework::{Driver, FrameworkScheduler, Round};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, error, host, objects};
use stoa_mesos_types::wire::MesosWireFormat;
use tokio::process::Command;

use super::work::{MEMORY_MIB, RunCost, Work};
use crate::mesos_api::launches::tasks_that_fit;

const FRAMEWORK: &str = "bench";

const SERVER: &str = "s1";

const AS_TENANT: [&str; 2] = ["--as=ann", "--namespace=lab"];

pub(super) async fn tasks(work: &Work) -> TestResult<RunCost> {
    let cluster = start(work, 1).await?;
    objects::create_tenant(&cluster.client(SERVER).await?, FRAMEWORK, 1.0).await?;
    let cost = apply(&cluster, work, FRAMEWORK, &[]).await?;
    cluster.finish();
    Ok(cost)
}

pub(super) async fn tenant_tasks(work: &Work) -> TestResult<RunCost> {
    let cluster = start(work, 1).await?;
    create_tenant(
        &cluster,
        work,
        &[&format!("--quota=pods={}", work.tasks + 1)],
    )
    .await?;
    let cost = apply(&cluster, work, "default", &AS_TENANT).await?;
    cluster.finish();
    Ok(cost)
}

pub(super) async fn tenant_array(work: &Work, servers: usize) -> TestResult<RunCost> {
    let cluster = start(work, servers).await?;
    create_tenant(&cluster, work, &[]).await?;
    let mut run = stoa(&cluster)?;
    run.args(AS_TENANT);
    run.args([
        "run",
        "--cpus=1",
        &format!("--mem={MEMORY_MIB}Mi"),
        "--script",
    ]);
    run.arg(work.write("job.sh", &work.script("$SLURM_ARRAY_TASK_ID"))?);
    run.arg(format!("--array=0-{}", work.tasks - 1));
    let cost = work.measure(work.run_to_end(&mut run)).await?;
    cluster.finish();
    Ok(cost)
}

struct FirstFit;

impl FrameworkScheduler for FirstFit {
    fn schedule(&mut self, round: &mut Round<'_>) {
        for unit in &round.pending {
            // The tasks are alike, so no later one fits either.
            if unit.first_fit(&mut round.offers).is_err() {
                return;
            }
        }
    }
}

pub(super) async fn library(work: &Work) -> TestResult<RunCost> {
    let cluster = start(work, 1).await?;
    let client = cluster.client(SERVER).await?;
    objects::create_pool(&client, FRAMEWORK, 1.0).await?;
    objects::create(&client, &objects::external_framework(FRAMEWORK, FRAMEWORK)).await?;
    let driver = Driver::new(client, FRAMEWORK);
    let mut scheduler = FirstFit;
    let cost = tokio::select! {
        cost = apply(&cluster, work, FRAMEWORK, &[]) => cost?,
        ended = driver.run(&mut scheduler) => {
            return Err(TestError::new(format!("the scheduler has ended: {ended:?}")));
        }
    };
    cluster.finish();
    Ok(cost)
}

pub(super) async fn mesos(work: &Work) -> TestResult<RunCost> {
    let cluster = start(work, 1).await?;
    let address = cluster.mesos_address(SERVER)?;
    let cost = work.measure(run_framework(&address, work)).await?;
    cluster.finish();
    Ok(cost)
}

/// Returns a cluster whose agent has run a task.
async fn start(work: &Work, servers: usize) -> TestResult<TestCluster> {
    let resources = format!("cpus={};mem=8Gi", work.slots);
    let config = ClusterConfig::new(servers, 1)
        .with_mesos()
        .resources(&resources);
    let cluster = TestCluster::start(config).await?;
    cluster.stoa(&["run", "--", "true"]).await?.ok()?;
    Ok(cluster)
}

/// Creates a tenant that has run a task, and may write to the run's directory.
async fn create_tenant(cluster: &TestCluster, work: &Work, flags: &[&str]) -> TestResult<()> {
    let create = ["create", "tenant", "lab", "--user=ann", "--uid=20417"];
    cluster.stoa(&[&create, flags].concat()).await?.ok()?;
    let run = [&AS_TENANT[..], &["run", "--", "true"]].concat();
    cluster.stoa(&run).await?.ok()?;
    // Of the host's /tmp, a tenant sees only the directories of its uid.
    std::os::unix::fs::chown(work.directory(), Some(20_417), None)?;
    Ok(fs::set_permissions(
        work.journal(),
        Permissions::from_mode(0o666),
    )?)
}

fn stoa(cluster: &TestCluster) -> TestResult<Command> {
    let mut command = Command::new(host::stoa_binary()?);
    command.env("STOA_KUBECONFIG", cluster.kubeconfig(SERVER));
    command.env("HOME", cluster.root());
    Ok(command)
}

async fn apply(
    cluster: &TestCluster,
    work: &Work,
    framework: &str,
    flags: &[&str],
) -> TestResult<RunCost> {
    let task = |index: u32| {
        let spec = json!({
            "framework": framework,
            "command": ["/bin/sh", "-c", work.script(&index.to_string())],
            "resources": {"cpus": "1", "mem": format!("{MEMORY_MIB}Mi")},
        });
        let metadata = json!({"name": format!("task-{index}")});
        json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": metadata, "spec": spec})
    };
    let documents: Vec<String> = (0..work.tasks).map(|n| task(n).to_string()).collect();
    let mut apply = stoa(cluster)?;
    apply.args(flags);
    apply.args(["apply", "--wait", "--timeout=1h", "-f"]);
    apply.arg(work.write("tasks.yaml", &documents.join("\n---\n"))?);
    work.measure(work.run_to_end(&mut apply)).await
}

/// Fills each offer, and acknowledges each update, until all tasks have finished.
async fn run_framework(address: &str, work: &Work) -> TestResult<()> {
    let info = scheduler::framework_info(FRAMEWORK, 0.0);
    let mut framework = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    let size = (1.0, f64::from(MEMORY_MIB));
    let mut waiting = 0..work.tasks;
    let mut finished = 0;
    while finished < work.tasks {
        let event = framework.wait_for_event("an event", |_| true).await?;
        let offer = &event["offer"];
        let status = &event["update"]["status"];
        if !offer.is_null() && !waiting.is_empty() {
            let task = |index: u32| {
                let id = index.to_string();
                let mut task = scheduler::command_task(&id, offer, &work.script(&id));
                task["resources"] = scheduler::resources(size.0, size.1);
                task
            };
            let fitting = waiting.by_ref().take(tasks_that_fit(offer, size));
            framework
                .launch(offer, &fitting.map(task).collect::<Vec<Value>>())
                .await?;
        } else if !status.is_null() {
            framework.acknowledge(status).await?;
            if scheduler::is_terminal(status) {
                error::ensure(status["state"] == "TASK_FINISHED", || status.to_string())?;
                finished += 1;
            }
        }
    }
    Ok(())
}
