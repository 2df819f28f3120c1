//! Simulated agents by the thousand, for the benchmarks of Stoa's Tasks. They report in transactions,
//! and a failed report fails the benchmark.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, Client};
use serde_json::json;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{Agent, AgentPhase};
use tokio::sync::mpsc;

use super::watch::ResumingWatch;
use super::{BindingTracker, ClusterSystem, NodeSimulation, SimulatedNodes, registration};
use crate::transaction::{CONCURRENT_WRITES, commit, operation, write_all};
use crate::{TestResult, error, wait};

/// Agents or tasks per transaction.
const BATCH: usize = 500;

const REPORT_QUEUE_CAPACITY: usize = 10_000;

/// Longer than a real agent's, to leave the CPUs to the servers. Their timeout is 75 seconds.
const HEARTBEAT_INTERVAL_S: u64 = 30;

/// Timeout for all agents to become Ready.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// What an agent reports about a task that is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskReport {
    /// Running.
    Running,
    /// Running, and in the same transaction Finished.
    Finished,
}

/// Returns the name that [`SimulatedNodes::add_cordoned`] gives to an agent.
#[must_use]
pub fn agent_name(number: usize) -> String {
    format!("m{number:05}")
}

impl SimulatedNodes {
    /// Starts a simulation that reports on every bound Task, without agents.
    #[must_use]
    pub fn start_for_tasks(client: Client, report: TaskReport) -> Self {
        let mut nodes = Self::new(client, ClusterSystem::Stoa, HEARTBEAT_INTERVAL_S);
        let Self { state, workers } = &mut nodes;
        let (queue, bound) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        workers.spawn(Arc::clone(state).watch_tasks(queue));
        workers.spawn(Arc::clone(state).report_tasks(bound, report));
        nodes
    }

    /// Stops the reports, and sends the heartbeats through another client from now on.
    pub fn only_send_heartbeats(&mut self, client: Client) {
        let names = self.state.names().clone();
        *self = Self::new(client, ClusterSystem::Stoa, HEARTBEAT_INTERVAL_S);
        *self.state.names() = names;
    }

    /// Adds cordoned agents to a cluster that has no others, and waits until they are Ready.
    ///
    /// # Errors
    /// Fails if a request fails or an agent does not become ready.
    pub async fn add_cordoned(&self, count: usize, cpus: usize) -> TestResult<()> {
        let capacity = json!({"cpus": cpus.to_string(), "mem": "1000Gi", "disk": "1000Gi"});
        let register = |name: &String| {
            let agent = json!({"metadata": {"name": name}, "spec": {"unschedulable": true}});
            registration(name, agent, &capacity, &[])
        };
        let names: Vec<_> = (0..count).map(agent_name).collect();
        let batch = |names: &[String]| names.iter().flat_map(register).collect();
        write_all(self.client(), names.chunks(BATCH).map(batch).collect()).await?;
        self.state.send_heartbeats(names.clone()).await?;
        self.state.names().extend(names);
        let agents: Api<Agent> = Api::all(self.client().clone());
        wait::until("all agents to be Ready", READY_TIMEOUT, async || {
            let all = agents.list(&ListParams::default()).await?;
            let statuses = all.iter().filter_map(|agent| agent.status.as_ref());
            let ready = statuses.filter(|it| it.phase == AgentPhase::Ready).count();
            error::ensure(ready == count, || format!("{ready} of {count} are"))
        })
        .await
    }

    /// Uncordons all agents.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn uncordon(&self) -> TestResult<()> {
        let patch = json!({"spec": {"unschedulable": false}});
        let uncordon = |name: &String| TransactionOperation {
            verb: TransactionVerb::Patch,
            ..operation("agents", name, None, patch.clone())
        };
        let names: Vec<_> = self.state.names().iter().cloned().collect();
        let batch = |names: &[String]| names.iter().map(uncordon).collect();
        write_all(self.client(), names.chunks(BATCH).map(batch).collect()).await
    }

    /// Returns the bindings of Tasks observed so far.
    pub fn bindings(&self) -> MutexGuard<'_, BindingTracker> {
        self.state.bindings()
    }

    /// Waits until the watch has shown `count` tasks as bound.
    ///
    /// # Errors
    /// Fails after `limit`, or as soon as the watch or a report has failed.
    pub async fn wait_all_bound(&mut self, count: usize, limit: Duration) -> TestResult<()> {
        self.wait_for("bound tasks", count, limit, |it| it.bound.len())
            .await
    }

    /// Waits until the reports on `count` tasks are committed.
    ///
    /// # Errors
    /// Fails after `limit`, or as soon as the watch or a report has failed.
    pub async fn wait_all_reported(&mut self, count: usize, limit: Duration) -> TestResult<()> {
        self.wait_for("reported tasks", count, limit, |it| it.reported)
            .await
    }

    async fn wait_for(
        &mut self,
        what: &str,
        wanted: usize,
        limit: Duration,
        count: fn(&BindingTracker) -> usize,
    ) -> TestResult<()> {
        wait::until(what, limit, async || {
            // The count cannot be reached once a worker has failed.
            if let Some(Err(error)) = self.workers.try_join_next().map(|ended| ended?) {
                return Ok(Err(error));
            }
            let found = count(&self.bindings());
            error::ensure(found >= wanted, || format!("{found} of {wanted}")).map(Ok)
        })
        .await?
    }
}

impl NodeSimulation {
    fn bindings(&self) -> MutexGuard<'_, BindingTracker> {
        self.bindings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records bindings, and queues the names of newly bound tasks.
    async fn watch_tasks(self: Arc<Self>, queue: mpsc::Sender<String>) -> TestResult<()> {
        let mut watch = ResumingWatch::new(&self.client, "/apis/stoa.dev/v1/tasks?watch=1");
        loop {
            let line = watch.next().await?;
            let bound = self.bindings().record(line.object);
            if let Some(name) = bound {
                queue.send(name).await?;
            }
        }
    }

    async fn report_tasks(
        self: Arc<Self>,
        mut bound: mpsc::Receiver<String>,
        report: TaskReport,
    ) -> TestResult<()> {
        let batches = futures::stream::poll_fn(|cx| {
            let mut names = Vec::new();
            let received = bound.poll_recv_many(cx, &mut names, BATCH);
            received.map(|count| (count > 0).then_some(names))
        });
        let writes = batches.map(|names| self.report_batch(names, report));
        // One at a time would fall behind the bindings, and block the watch until it expires.
        writes
            .buffer_unordered(CONCURRENT_WRITES)
            .try_collect()
            .await
    }

    async fn report_batch(&self, names: Vec<String>, report: TaskReport) -> TestResult<()> {
        let now = MicroTime(Timestamp::now());
        let running = json!({"status": {"state": "Running", "source": "Agent", "startedAt": now}});
        let finished = json!({"status": {"state": "Finished", "source": "Agent", "exitCode": 0}});
        let mut operations = Vec::new();
        for name in &names {
            operations.push(operation("tasks", name, Some("status"), running.clone()));
            if report == TaskReport::Finished {
                operations.push(operation("tasks", name, Some("status"), finished.clone()));
            }
        }
        commit(&self.client, operations).await?;
        self.bindings().reported += names.len();
        Ok(())
    }
}
