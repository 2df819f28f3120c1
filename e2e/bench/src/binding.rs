//! Measures how fast a backlog of tasks is bound after the agents are uncordoned.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use stoa_harness::measurement::{Measurement, PerfTarget, to_f64};
use stoa_harness::{TestCluster, TestResult, connect, error, objects, wait};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::{API_VERSION, Agent, Task};

/// Tasks created by one transaction.
pub(super) const BATCH: usize = 250;

/// Timeout for the backlog to be bound, and again for it to finish.
pub(super) const BACKLOG_TIMEOUT: Duration = Duration::from_secs(600);

/// Cordons all agents, creates `count` pending tasks, uncordons, and reads each task's
/// `status.boundAt`.
///
/// # Errors
/// Fails if the backlog is not bound in time.
pub(crate) async fn measure(cluster: &TestCluster, count: usize) -> TestResult<Vec<Measurement>> {
    let client = cluster.client(&cluster.leader().await?).await?;
    cordon(&client, true).await?;
    let creating = Instant::now();
    for first in (0..count).step_by(BATCH) {
        let numbers = first..count.min(first + BATCH);
        create(&client, numbers.map(task)).await?;
    }
    let created = to_f64(count) / creating.elapsed().as_secs_f64();
    let (opened, opened_at) = (Instant::now(), Timestamp::now());
    cordon(&client, false).await?;
    let stamps = wait_all_bound(&client, count).await?;
    let wall = opened.elapsed().as_secs_f64();
    let finished = wait_all_terminal(&client, count)
        .await
        .map(|()| opened.elapsed().as_secs_f64())?;
    Ok(vec![
        Measurement::new(
            "tasks bound per second, uncordon to last boundAt",
            rate(opened_at, &stamps),
            "/s",
            PerfTarget::AtLeast(1_000.0),
        ),
        Measurement::new(
            "tasks bound per second, uncordon to last seen bound",
            to_f64(count) / wall,
            "/s",
            PerfTarget::None,
        ),
        Measurement::new(
            "tasks completed per second",
            to_f64(count) / finished,
            "/s",
            PerfTarget::None,
        ),
        Measurement::new(
            "tasks created per second, 250 to a transaction",
            created,
            "/s",
            PerfTarget::None,
        ),
    ])
}

/// Cordons or uncordons all agents.
pub(super) async fn cordon(client: &Client, unschedulable: bool) -> TestResult<()> {
    let agents: Api<Agent> = Api::all(client.clone());
    for agent in agents.list(&kube::api::ListParams::default()).await? {
        let patch = json!({"spec": {"unschedulable": unschedulable}});
        agents
            .patch(
                &agent.name_any(),
                &PatchParams::default(),
                &Patch::Merge(patch),
            )
            .await?;
    }
    Ok(())
}

fn task(number: usize) -> Task {
    let mut task = objects::task(&format!("backlog-{number:05}"), "bench", "exit 0", "1");
    task.spec.command = vec!["/bin/true".to_owned()];
    task
}

/// Creates the tasks in one transaction.
pub(super) async fn create(client: &Client, tasks: impl Iterator<Item = Task>) -> TestResult<()> {
    let operation = |task: Task| {
        Ok(TransactionOperation {
            target: TransactionTarget {
                api_version: API_VERSION.to_owned(),
                resource: "tasks".to_owned(),
                namespace: Some(objects::NAMESPACE.to_owned()),
                name: task.name_any(),
            },
            subresource: None,
            verb: TransactionVerb::Create,
            body: serde_json::to_value(task)?,
        })
    };
    let transaction = Transaction {
        api_version: API_VERSION.to_owned(),
        kind: "Transaction".to_owned(),
        request_id: None,
        guards: Vec::new(),
        operations: tasks.map(operation).collect::<TestResult<Vec<_>>>()?,
    };
    let body = serde_json::to_vec(&transaction)?;
    let path = "/apis/stoa.dev/v1/transactions";
    let response = connect::send_body(client, "POST", path, "application/json", body).await?;
    error::ensure(response.status.is_success(), || {
        format!("{} {}", response.status, response.text())
    })
}

/// Waits until the whole backlog is bound and returns the `boundAt` timestamps.
async fn wait_all_bound(client: &Client, count: usize) -> TestResult<Vec<Timestamp>> {
    wait::until("the backlog to be bound", BACKLOG_TIMEOUT, async || {
        let tasks = objects::list_tasks(client).await?;
        let stamps: Vec<_> = backlog(&tasks).filter_map(bound_at).collect();
        error::ensure(stamps.len() == count, || {
            format!("{} of {count} are", stamps.len())
        })?;
        Ok(stamps)
    })
    .await
}

async fn wait_all_terminal(client: &Client, count: usize) -> TestResult<()> {
    wait::until("the backlog to be run", BACKLOG_TIMEOUT, async || {
        let tasks = objects::list_tasks(client).await?;
        let ended = backlog(&tasks)
            .filter(|t| objects::state(t).is_terminal())
            .count();
        error::ensure(ended == count, || format!("{ended} of {count} are"))
    })
    .await
}

fn backlog(tasks: &[Task]) -> impl Iterator<Item = &Task> {
    tasks
        .iter()
        .filter(|task| task.name_any().starts_with("backlog-"))
}

fn bound_at(task: &Task) -> Option<Timestamp> {
    Some(task.status.as_ref()?.bound_at.as_ref()?.0)
}

/// Returns bindings per second from `start` to the last one, including the scheduler's reaction
/// time.
fn rate(start: Timestamp, stamps: &[Timestamp]) -> f64 {
    let last = stamps
        .iter()
        .max()
        .map_or(0.0, |last| last.duration_since(start).as_secs_f64());
    // All timestamps come from one host. The 1 ms floor guards against a clock step.
    to_f64(stamps.len()) / last.max(0.001)
}
