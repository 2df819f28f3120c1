//! Nodes that run nothing, for Stoa and for Kubernetes. They report each Pod that is bound to them
//! as running, and finish each deletion at once.
//!
//! Both systems get the same watch and one request per report. Only the request differs: a kubelet
//! writes the Pod's status, and a Stoa agent that of the Pod's Task.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::AsyncBufReadExt;
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::Client;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::cluster::READY_TIMEOUT;
use crate::connect::{self, write_json};
use crate::{TestResult, error, wait};
pub(crate) use report::OUTCOME_ANNOTATION;
use report::{PodReport, WatchedPod};

/// Concurrent reports: enough that the client does not limit either system.
const REPORTERS: usize = 32;

const REPORT_QUEUE_CAPACITY: usize = 1_000;

/// A kubelet's default, and well below the timeouts of both systems.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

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
    _workers: JoinSet<()>,
}

struct NodeSimulation {
    client: Client,
    system: ClusterSystem,
    names: Mutex<BTreeSet<String>>,
}

#[derive(Deserialize)]
struct PodWatchLine {
    #[serde(rename = "type")]
    kind: String,
    object: Box<serde_json::value::RawValue>,
}

impl std::fmt::Debug for SimulatedNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(&*self.state.names()).finish()
    }
}

impl SimulatedNodes {
    /// Starts the simulation, without nodes.
    #[must_use]
    pub fn start(client: Client, system: ClusterSystem) -> Self {
        let state = Arc::new(NodeSimulation {
            client,
            system,
            names: Mutex::default(),
        });
        let mut workers = JoinSet::new();
        let mut queues = Vec::new();
        for _ in 0..REPORTERS {
            let (queue, reports) = mpsc::channel(REPORT_QUEUE_CAPACITY);
            queues.push(queue);
            workers.spawn(Arc::clone(&state).send_reports(reports));
        }
        workers.spawn(Arc::clone(&state).watch_forever(queues));
        workers.spawn(Arc::clone(&state).send_heartbeats());
        Self {
            state,
            _workers: workers,
        }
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
            let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": metadata, "spec": {}});
            write_json(client, "POST", AGENTS, &agent).await?;
            let capacity = json!({"cpus": "64", "mem": "256Gi", "disk": "1Ti"});
            let status = json!({"status": {
                "capacity": capacity, "allocatable": capacity, "address": "127.0.0.1:1", "bootId": "b",
                "abilities": ["Images", "Mounts", "Pods", "Seccomp", "Users"],
            }});
            let path = format!("{AGENTS}/{name}/status");
            return write_json(client, "PATCH", &path, &status).await.map(drop);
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
                json!({"bootId": "b"}),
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

    async fn send_heartbeats(self: Arc<Self>) {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            let names = self.names().clone();
            let beats = names.iter().map(|name| self.send_heartbeat(name));
            // A node may be registering or just deleted. The next heartbeat replaces a lost one.
            drop(futures::future::join_all(beats).await);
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
        let path = "/api/v1/pods?watch=1&resourceVersion=0&fieldSelector=spec.nodeName!%3D";
        let request = Request::get(path).body(Vec::new())?;
        let mut lines = Box::pin(self.client.request_stream(request).await?);
        let mut text = Vec::new();
        while lines.read_until(b'\n', &mut text).await? > 0 {
            let line: PodWatchLine = serde_json::from_slice(&text)?;
            text.clear();
            error::ensure(line.kind != "ERROR", || line.object.to_string())?;
            let pod: WatchedPod = serde_json::from_str(line.object.get())?;
            if line.kind == "DELETED" || !self.names().contains(pod.node()) {
                reported.remove(pod.uid());
            } else if let Some(report) = pod.report()
                && reported.insert(pod.uid().to_owned(), report) != Some(report)
            {
                queue(pod.name()).send((pod, report)).await?;
            }
        }
        Ok(())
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
