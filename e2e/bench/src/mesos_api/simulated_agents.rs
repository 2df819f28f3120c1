//! Simulated agents that immediately report every bound task as Running and then Finished.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use harness::{TestError, TestResult, connect, error, objects, wait};
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, Client, ResourceExt};
use manifests::kinds::{Agent, AgentPhase, Task};
use manifests::lifecycle::TaskState;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{commit, operation};

/// Agents per transaction, and concurrent heartbeats.
const BATCH: usize = 500;
const CONCURRENT_HEARTBEATS: usize = 32;

/// Tasks reported by one transaction.
const REPORTS_MAX: usize = 500;

/// Capacity of the queue of bound tasks.
const BOUND_QUEUE_CAPACITY: usize = 100_000;

/// Timeout for all agents to become Ready.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for all tasks to finish.
const FINISH_TIMEOUT: Duration = Duration::from_secs(900);

/// The simulated agents. Dropping this stops their reports.
#[derive(Debug)]
pub(super) struct InstantAgents {
    finished: Arc<AtomicUsize>,
    workers: JoinSet<TestResult<()>>,
}

/// Registers agents with ample capacity.
pub(super) async fn register(client: &Client, count: usize) -> TestResult<()> {
    let names: Vec<_> = (0..count).map(name).collect();
    for batch in names.chunks(BATCH) {
        let resources = json!({"cpus": "1000", "mem": "1000Gi", "disk": "1000Gi"});
        let status = json!({"status": {
            "capacity": resources, "allocatable": resources, "address": "127.0.0.1:1", "bootId": "b",
        }});
        let operations = batch.iter().flat_map(|name| {
            let agent = json!({"metadata": {"name": name}, "spec": {}});
            [
                operation("agents", name, None, agent),
                operation("agents", name, Some("status"), status.clone()),
            ]
        });
        commit(client, operations.collect()).await?;
    }
    let beats = futures::stream::iter(&names).map(|name| send_heartbeat(client, name));
    beats
        .buffer_unordered(CONCURRENT_HEARTBEATS)
        .try_collect::<Vec<_>>()
        .await?;
    let agents: Api<Agent> = Api::all(client.clone());
    wait::until("all agents to be Ready", READY_TIMEOUT, async || {
        let all = agents.list(&kube::api::ListParams::default()).await?;
        let phase = |agent: &&Agent| {
            let status = agent.status.as_ref();
            status.is_some_and(|status| status.phase == AgentPhase::Ready)
        };
        let ready = all.iter().filter(phase).count();
        error::ensure(ready == count, || format!("{ready} of {count} are"))
    })
    .await
}

/// The name of the n-th agent.
pub(super) fn name(number: usize) -> String {
    format!("m{number:05}")
}

async fn send_heartbeat(client: &Client, name: &str) -> TestResult<()> {
    let path = format!("/apis/stoa.dev/v1/agents/{name}/heartbeat");
    let body = br#"{"bootId":"b"}"#.to_vec();
    let response = connect::send_body(client, "POST", &path, "application/json", body).await?;
    error::ensure(response.status.is_success(), || {
        format!("{path}: {} {}", response.status, response.text())
    })
}

impl InstantAgents {
    /// Registers `count` agents and starts reporting for them.
    pub(super) async fn start(client: &Client, count: usize) -> TestResult<Self> {
        register(client, count).await?;
        let (send, bound) = mpsc::channel(BOUND_QUEUE_CAPACITY);
        let finished = Arc::new(AtomicUsize::new(0));
        let mut workers = JoinSet::new();
        workers.spawn(watch(client.clone(), send));
        workers.spawn(report(client.clone(), bound, Arc::clone(&finished)));
        Ok(Self { finished, workers })
    }

    /// Returns the number of finished tasks.
    pub(super) fn finished_count(&self) -> usize {
        self.finished.load(Ordering::Relaxed)
    }

    /// Waits until `count` tasks have finished.
    pub(super) async fn wait_all_finished(&self, count: usize) -> TestResult<()> {
        wait::until("all tasks to end", FINISH_TIMEOUT, async || {
            let ended = self.finished_count();
            let left = format!(
                "{ended} of {count} have finished, {} reporters are running",
                self.workers.len()
            );
            error::ensure(ended >= count, || left)
        })
        .await
    }
}

/// Sends the name of each newly bound task.
async fn watch(client: Client, send: mpsc::Sender<String>) -> TestResult<()> {
    let params = WatchParams::default().timeout(290);
    let mut version = "0".to_owned();
    loop {
        let mut events = objects::tasks(&client)
            .watch(&params, &version)
            .await?
            .boxed();
        while let Some(event) = events.try_next().await? {
            let (WatchEvent::Added(task) | WatchEvent::Modified(task)) = event else {
                continue;
            };
            version = task.resource_version().unwrap_or_default();
            if is_newly_bound(&task) && send.send(task.name_any()).await.is_err() {
                return Ok(());
            }
        }
    }
}

/// Returns true for a bound task that has not been reported yet.
fn is_newly_bound(task: &Task) -> bool {
    task.spec.agent.is_some() && objects::state(task) == TaskState::Staging
}

async fn report(
    client: Client,
    mut bound: mpsc::Receiver<String>,
    ended: Arc<AtomicUsize>,
) -> TestResult<()> {
    let mut names = Vec::new();
    // A task may change again before the watch shows its report.
    let mut reported = HashSet::new();
    while bound.recv_many(&mut names, REPORTS_MAX).await > 0 {
        names.retain(|name| reported.insert(name.clone()));
        let running = json!({"status": {"state": "Running", "source": "Agent"}});
        let finished = json!({"status": {"state": "Finished", "source": "Agent", "exitCode": 0}});
        let operations = names.iter().flat_map(|name| {
            let one = |status: &serde_json::Value| {
                operation("tasks", name, Some("status"), status.clone())
            };
            [one(&running), one(&finished)]
        });
        let operations: Vec<_> = operations.collect();
        if !operations.is_empty() {
            commit(&client, operations).await?;
        }
        ended.fetch_add(names.len(), Ordering::Relaxed);
        names.clear();
    }
    Err(TestError::new("the task watch has stopped"))
}
