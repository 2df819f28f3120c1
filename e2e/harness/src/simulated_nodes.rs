//! Nodes that run nothing, for Stoa and for Kubernetes. They report each Pod that is bound to them
//! as running, and finish each deletion at once.
//!
//! Both systems get the same watch and one request per report. Only the request differs: a kubelet
//! writes the Pod's status, and a Stoa agent that of the Pod's Task. `tasks.rs` lets the nodes report
//! on plain Tasks instead.
//!
//! All nodes share one client and one watch. Those of real agents run on other hosts; here they would
//! take CPU from the servers. `bench-api --parts agents` measures what their watches cost the servers.

mod binding_tracker;
mod report;
mod tasks;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::Client;
use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionOperation;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::READY_TIMEOUT;
use crate::connect::{self, write_json};
use crate::transaction::{commit, operation};
use crate::{TestResult, error, wait};
pub use binding_tracker::{BindingTimes, BindingTracker};
pub use report::OUTCOME_ANNOTATION;
use report::{PodReport, WatchedPod};
pub use tasks::{TaskReport, agent_name};
use watch::ResumingWatch;

/// Concurrent reports: enough that the client does not limit either system.
const REPORTERS: usize = 32;

const REPORT_QUEUE_CAPACITY: usize = 1_000;

/// A kubelet's default, and well below the timeouts of both systems.
const HEARTBEAT_INTERVAL_S: u64 = 10;

const CONCURRENT_HEARTBEATS: usize = 32;

const AGENTS: &str = "/apis/stoa.dev/v1/agents";

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// The system that a cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterSystem {
    /// Stoa.
    Stoa,
    /// Kubernetes.
    Kubernetes,
}

/// The simulated nodes of one cluster. Dropping this stops their reports.
pub struct SimulatedNodes {
    state: Arc<NodeSimulation>,
    workers: JoinSet<TestResult<()>>,
}

struct NodeSimulation {
    client: Client,
    system: ClusterSystem,
    names: Mutex<BTreeSet<String>>,
    bindings: Mutex<BindingTracker>,
}

impl std::fmt::Debug for SimulatedNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(&*self.state.names()).finish()
    }
}

impl SimulatedNodes {
    /// Starts a simulation that reports on Pods, without nodes.
    #[must_use]
    pub fn start(client: Client, system: ClusterSystem) -> Self {
        let mut nodes = Self::new(client, system, HEARTBEAT_INTERVAL_S);
        let Self { state, workers } = &mut nodes;
        let mut queues = Vec::new();
        for _ in 0..REPORTERS {
            let (queue, reports) = mpsc::channel(REPORT_QUEUE_CAPACITY);
            queues.push(queue);
            workers.spawn(Arc::clone(state).send_reports(reports).map(Ok));
        }
        workers.spawn(Arc::clone(state).watch_forever(queues).map(Ok));
        nodes
    }

    fn new(client: Client, system: ClusterSystem, heartbeat_interval_s: u64) -> Self {
        let state = Arc::new(NodeSimulation {
            client,
            system,
            names: Mutex::default(),
            bindings: Mutex::default(),
        });
        let mut workers = JoinSet::new();
        workers.spawn(Arc::clone(&state).keep_alive(heartbeat_interval_s).map(Ok));
        Self { state, workers }
    }

    /// Returns the cluster's client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.state.client
    }

    /// Adds a node with these labels, and waits until it accepts Pods.
    ///
    /// # Errors
    /// Fails if a request fails or the node does not become ready.
    pub async fn add(&self, name: &str, labels: &Value) -> TestResult<()> {
        self.state.names().insert(name.to_owned());
        self.state.register(name, labels).await?;
        self.state.send_heartbeat(name).await?;
        wait::until("a simulated node", READY_TIMEOUT, async || {
            let node = connect::get_json(self.client(), &format!("/api/v1/nodes/{name}")).await?;
            let node: Node = serde_json::from_value(node)?;
            let mut conditions = node
                .status
                .iter()
                .flat_map(|status| &status.conditions)
                .flatten();
            let is_ready = conditions.any(|one| one.type_ == "Ready" && one.status == "True");
            let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
            error::ensure(is_ready && taints.is_empty(), || {
                format!("{name} is not ready, or has the taints {taints:?}")
            })
        })
        .await
    }

    /// Deletes a node. Its Pods get no more reports.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn delete(&self, name: &str) -> TestResult<()> {
        self.state.names().remove(name);
        let path = format!("/api/v1/nodes/{name}");
        write_json(self.client(), "DELETE", &path, &json!({}))
            .await
            .map(drop)
    }

    /// Returns true if this is one of the simulated nodes.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.state.names().contains(name)
    }

    /// Creates a namespace, and waits until Pods can be created in it.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn create_namespace(&self, name: &str) -> TestResult<()> {
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        write_json(self.client(), "POST", "/api/v1/namespaces", &namespace).await?;
        let path = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        let exists = async || connect::get_text(self.client(), &path).await.map(drop);
        wait::until("the default service account", READY_TIMEOUT, exists).await
    }

    /// Starts to delete a namespace, and deletes the nodes whose names start with its name.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn delete_namespace(&self, namespace: &str) -> TestResult<()> {
        let path = format!("/api/v1/namespaces/{namespace}");
        write_json(self.client(), "DELETE", &path, &json!({})).await?;
        let (names, prefix) = (self.state.names().clone(), format!("{namespace}-"));
        for name in names.iter().filter(|name| name.starts_with(&prefix)) {
            self.delete(name).await?;
        }
        Ok(())
    }
}

impl NodeSimulation {
    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn register(&self, name: &str, labels: &Value) -> TestResult<()> {
        let metadata = json!({"name": name, "labels": labels});
        let client = &self.client;
        if self.system == ClusterSystem::Stoa {
            let agent = json!({"metadata": metadata, "spec": {}});
            let capacity = json!({"cpus": "64", "mem": "256Gi", "disk": "1Ti"});
            let abilities = ["Images", "Mounts", "Seccomp", "Users"];
            return commit(client, registration(name, agent, &capacity, &abilities)).await;
        }
        let capacity =
            json!({"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "1000"});
        let now = Time(Timestamp::now());
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": now, "lastTransitionTime": now});
        let status = json!({"capacity": capacity, "allocatable": capacity, "conditions": [ready]});
        let node = json!({"metadata": metadata, "status": status});
        let node = write_json(client, "POST", "/api/v1/nodes", &node).await?;
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]});
        let lease = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
        write_json(client, "POST", LEASES, &lease).await.map(drop)
    }

    async fn send_heartbeat(&self, name: &str) -> TestResult<()> {
        let (method, path, body) = match self.system {
            ClusterSystem::Stoa => (
                "POST",
                format!("{AGENTS}/{name}/heartbeat"),
                json!({
                    "bootId": "b", "serial": {"number": 0, "nonce": 0},
                    "clockS": Timestamp::now().as_second(),
                }),
            ),
            ClusterSystem::Kubernetes => {
                let lease = json!({"spec": {"renewTime": MicroTime(Timestamp::now())}});
                ("PATCH", format!("{LEASES}/{name}"), lease)
            }
        };
        write_json(&self.client, method, &path, &body)
            .await
            .map(drop)
    }

    /// Sends all heartbeats, even if some fail, and returns the first error.
    async fn send_heartbeats(&self, names: Vec<String>) -> TestResult<()> {
        let send = |name: String| async move { self.send_heartbeat(&name).await };
        let sends = futures::stream::iter(names).map(send);
        let results = sends.buffer_unordered(CONCURRENT_HEARTBEATS);
        results.collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Sends each node's heartbeat in its own second of the interval, which spreads the load.
    async fn keep_alive(self: Arc<Self>, interval_s: u64) {
        let hasher = RandomState::new();
        let mut ticks = interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for second in (0..interval_s).cycle() {
            ticks.tick().await;
            let is_due = |name: &&String| hasher.hash_one(name) % interval_s == second;
            let due = self.names().iter().filter(is_due).cloned().collect();
            // A node may be registering or just deleted. The next heartbeat replaces a lost one.
            drop(self.send_heartbeats(due).await);
        }
    }

    async fn watch_forever(self: Arc<Self>, queues: Vec<mpsc::Sender<(WatchedPod, PodReport)>>) {
        let (mut reported, hasher) = (BTreeMap::new(), RandomState::new());
        // The reports on one name stay in order, because a StatefulSet reuses names.
        let queue = |name: &str| &queues[hasher.hash_one(name) as usize % REPORTERS];
        loop {
            if let Err(error) = self.watch(&mut reported, &queue).await {
                eprintln!("the watch of the simulated nodes restarts: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Queues a report for each Pod whose last one, which `reported` has by uid, is outdated.
    async fn watch<'q>(
        &self,
        reported: &mut BTreeMap<String, PodReport>,
        queue: &impl Fn(&str) -> &'q mpsc::Sender<(WatchedPod, PodReport)>,
    ) -> TestResult<()> {
        let path = "/api/v1/pods?watch=1&fieldSelector=spec.nodeName!%3D";
        let mut watch = ResumingWatch::new(&self.client, path);
        loop {
            let line = watch.next::<WatchedPod>().await?;
            let pod = line.object;
            if line.kind == "DELETED" || !self.names().contains(pod.node()) {
                reported.remove(pod.uid());
            } else if let Some(report) = pod.report()
                && reported.insert(pod.uid().to_owned(), report) != Some(report)
            {
                queue(pod.name()).send((pod, report)).await?;
            }
        }
    }

    async fn send_reports(self: Arc<Self>, mut reports: mpsc::Receiver<(WatchedPod, PodReport)>) {
        while let Some((pod, report)) = reports.recv().await {
            for (method, path, body) in pod.requests(report, self.system) {
                let send = || connect::send_json(&self.client, method, &path, &body);
                let mut response = send().await;
                while response
                    .as_ref()
                    .is_ok_and(|response| response.status == 429)
                {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    response = send().await;
                }
                // The Pod or its node may have been deleted meanwhile.
                if let Err(error) = response.and_then(|response| match response.status.as_u16() {
                    404 | 409 => Ok(Value::Null),
                    _ => response.into_json(&path),
                }) {
                    eprintln!("a report of a simulated node failed: {error}");
                }
            }
        }
    }
}

/// Returns the operations with which a Stoa agent registers.
fn registration(
    name: &str,
    agent: Value,
    capacity: &Value,
    abilities: &[&str],
) -> Vec<TransactionOperation> {
    let status = json!({"status": {
        "capacity": capacity, "allocatable": capacity, "address": "127.0.0.1:1", "bootId": "b",
        "abilities": abilities,
    }});
    vec![
        operation("agents", name, None, agent),
        operation("agents", name, Some("status"), status),
    ]
}
