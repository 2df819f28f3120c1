//! Simulated agents: they register, send heartbeats and acknowledge the tasks bound to them, but
//! run nothing.
//!
//! They share a few connections and one watch on all tasks. Real agents each have their own, but
//! the client side of that work runs on other hosts; here it would take CPU from the servers under
//! test. `bench-api --parts agents` measures what ten thousand watches cost the servers. For the
//! same reason, heartbeats are less frequent than those of real agents.

mod binding_tracker;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{AsyncBufReadExt, StreamExt, TryStreamExt};
use harness::{TestError, TestResult, connect, error, wait};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, Client};
use manifests::bundle::{TransactionOperation, TransactionVerb};
use manifests::kinds::{Agent, AgentPhase};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::mesos_api::{commit, operation};
use binding_tracker::{BindingTracker, TaskWatchEvent};

/// Agents per transaction, and concurrent transactions.
const BATCH: usize = 500;
const CONCURRENT_WRITES: usize = 4;

/// Concurrent heartbeats.
const CONCURRENT_HEARTBEATS: usize = 32;

/// Heartbeat interval of each agent. The servers' agent timeout is 75 seconds.
const HEARTBEAT_INTERVAL_S: usize = 30;

/// Task acknowledgements per transaction, and the capacity of their queue.
const REPORT_BATCH: usize = 500;
const REPORT_QUEUE_CAPACITY: usize = 10_000;

/// Timeout for all agents to become Ready.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// The simulated agents. Dropping this stops their reports.
#[derive(Debug)]
pub(crate) struct SimulatedAgents {
    count: usize,
    bindings: Arc<Mutex<BindingTracker>>,
    workers: JoinSet<TestResult<()>>,
}

impl SimulatedAgents {
    /// Registers `count` cordoned agents with `cpus` CPUs each, and starts reporting for them.
    pub(crate) async fn start(client: &Client, count: usize, cpus: usize) -> TestResult<Self> {
        register(client, count, cpus).await?;
        let bindings = Arc::<Mutex<BindingTracker>>::default();
        let (send, bound) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        let mut workers = JoinSet::new();
        workers.spawn(heartbeat_loop(client.clone(), count));
        workers.spawn(watch(client.clone(), Arc::clone(&bindings), send));
        workers.spawn(report_running(client.clone(), bound));
        Ok(Self {
            count,
            bindings,
            workers,
        })
    }

    /// Uncordons all agents.
    pub(crate) async fn uncordon(&self, client: &Client) -> TestResult<()> {
        let open = |name: &String| TransactionOperation {
            verb: TransactionVerb::Patch,
            ..operation(
                "agents",
                name,
                None,
                json!({"spec": {"unschedulable": false}}),
            )
        };
        let names = names(self.count);
        let batches = names.chunks(BATCH);
        let batches: Vec<Vec<_>> = batches
            .map(|batch| batch.iter().map(open).collect())
            .collect();
        write_all(client, batches).await
    }

    /// Returns the bindings observed so far.
    pub(super) fn bindings(&self) -> MutexGuard<'_, BindingTracker> {
        lock(&self.bindings)
    }

    /// Waits until the watch has shown `count` tasks as bound.
    pub(crate) async fn wait_all_bound(&mut self, count: usize, limit: Duration) -> TestResult<()> {
        wait::until("the tasks to be bound", limit, async || {
            // Stop waiting if the simulated agents have failed.
            if let Err(error) = self.check_workers() {
                return Ok(Err(error));
            }
            let bound = self.bindings().bound.len();
            error::ensure(bound >= count, || format!("{bound} of {count} are")).map(Ok)
        })
        .await?
    }

    fn check_workers(&mut self) -> TestResult<()> {
        match self.workers.try_join_next() {
            Some(ended) => ended?,
            None => Ok(()),
        }
    }
}

fn lock(tracker: &Mutex<BindingTracker>) -> MutexGuard<'_, BindingTracker> {
    tracker.lock().unwrap_or_else(PoisonError::into_inner)
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("m{number:05}")).collect()
}

/// Sends transactions concurrently.
pub(crate) async fn write_all(
    client: &Client,
    batches: Vec<Vec<TransactionOperation>>,
) -> TestResult<()> {
    let writes = futures::stream::iter(batches).map(|batch| commit(client, batch));
    writes
        .buffer_unordered(CONCURRENT_WRITES)
        .try_collect()
        .await
}

async fn register(client: &Client, count: usize, cpus: usize) -> TestResult<()> {
    let capacity = json!({"cpus": cpus.to_string(), "mem": "1000Gi", "disk": "1000Gi"});
    let status = json!({"status": {
        "capacity": capacity, "allocatable": capacity, "address": "127.0.0.1:1", "bootId": "b",
    }});
    let names = names(count);
    let both = |name: &String| {
        let agent = json!({"metadata": {"name": name}, "spec": {"unschedulable": true}});
        [
            operation("agents", name, None, agent),
            operation("agents", name, Some("status"), status.clone()),
        ]
    };
    let batches = names.chunks(BATCH);
    let batches: Vec<Vec<_>> = batches
        .map(|batch| batch.iter().flat_map(both).collect())
        .collect();
    write_all(client, batches).await?;
    send_heartbeats(client, names).await?;
    let agents: Api<Agent> = Api::all(client.clone());
    wait::until("all agents to be Ready", READY_TIMEOUT, async || {
        let all = agents.list(&ListParams::default()).await?;
        let phases = all.iter().filter_map(|agent| agent.status.as_ref());
        let ready = phases.filter(|status| status.phase == AgentPhase::Ready);
        let ready = ready.count();
        error::ensure(ready == count, || format!("{ready} of {count} are"))
    })
    .await
}

async fn send_heartbeats(client: &Client, names: Vec<String>) -> TestResult<()> {
    let beats = futures::stream::iter(names).map(|name| send_heartbeat(client.clone(), name));
    beats
        .buffer_unordered(CONCURRENT_HEARTBEATS)
        .try_collect()
        .await
}

async fn send_heartbeat(client: Client, name: String) -> TestResult<()> {
    let path = format!("/apis/stoa.dev/v1/agents/{name}/heartbeat");
    let body = br#"{"bootId":"b"}"#.to_vec();
    let response = connect::send_body(&client, "POST", &path, "application/json", body).await?;
    error::ensure(response.status.is_success(), || {
        format!("{path}: {} {}", response.status, response.text())
    })
}

/// Sends heartbeats for one batch of agents per second, round robin.
async fn heartbeat_loop(client: Client, count: usize) -> TestResult<()> {
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let names = names(count);
    loop {
        for part in names.chunks(count.div_ceil(HEARTBEAT_INTERVAL_S).max(1)) {
            ticks.tick().await;
            send_heartbeats(&client, part.to_vec()).await?;
        }
    }
}

/// Watches all tasks, records bindings and queues them for acknowledgement.
async fn watch(
    client: Client,
    tracker: Arc<Mutex<BindingTracker>>,
    send: mpsc::Sender<String>,
) -> TestResult<()> {
    let mut version = "0".to_owned();
    let mut text = Vec::new();
    loop {
        let path = format!("/apis/stoa.dev/v1/tasks?watch=1&resourceVersion={version}");
        let request = Request::get(path).body(Vec::new())?;
        let mut lines = Box::pin(client.request_stream(request).await?);
        while lines.read_until(b'\n', &mut text).await? > 0 {
            if text.starts_with(br#"{"type":"ERROR""#) {
                eprintln!("  the agents' watch expired; restarting it");
                version = "0".to_owned();
                text.clear();
                break;
            }
            let line: TaskWatchEvent = serde_json::from_slice(&text)?;
            text.clear();
            let task = line.into_task()?;
            version.clone_from(&task.metadata.resource_version);
            let bound = lock(&tracker).record(task);
            if let Some(name) = bound
                && send.send(name).await.is_err()
            {
                return Ok(());
            }
        }
    }
}

/// Reports bound tasks as Running. One transaction at a time would fall behind the bindings, and
/// block the watch until it expires.
async fn report_running(client: Client, mut bound: mpsc::Receiver<String>) -> TestResult<()> {
    let report = |names: Vec<String>| {
        let now = MicroTime(Timestamp::now());
        let status = json!({"status": {"state": "Running", "source": "Agent", "startedAt": now}});
        let one = |name: String| operation("tasks", &name, Some("status"), status.clone());
        commit(&client, names.into_iter().map(one).collect())
    };
    let batches = futures::stream::poll_fn(|cx| {
        let mut names = Vec::new();
        let received = bound.poll_recv_many(cx, &mut names, REPORT_BATCH);
        received.map(|count| (count > 0).then_some(names))
    });
    let reports = batches.map(report).buffer_unordered(CONCURRENT_WRITES);
    reports.try_collect::<()>().await?;
    Err(TestError::new("the task watch has stopped"))
}
