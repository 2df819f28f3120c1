//! Benchmark of a Deployment's first rollout and of its rolling update, on Stoa and on Kubernetes.
//! Both get the same requests, and their nodes are simulated by the same code.
//!
//! Give the peer's controller manager and scheduler `--kube-api-qps=10000 --kube-api-burst=10000`.
//! Give the controller manager `--node-monitor-grace-period=1h` too, or it loses nodes under the
//! load.

pub mod service_rules;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::Deployment;
use kube::Client;
use serde_json::{Value, json};
use stoa_harness::connect::{self, write_json};
use stoa_harness::measurement::{Measurement, PerfTarget};
use stoa_harness::simulated_nodes::{ClusterSystem, SimulatedNodes};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, wait};

/// Keeps the Pods off the real nodes of a peer.
const NODE_LABEL: &str = "e2e.stoa.dev/bench";

/// Half of a kubelet's default limit, which leaves capacity for the surge.
const PODS_PER_NODE: u32 = 50;

/// Timeout of one rollout.
const TIMEOUT: Duration = Duration::from_secs(3_600);

/// Parameters of the rollout benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The kubeconfig of a Kubernetes control plane on this host. It gets a namespace and simulated
    /// nodes [default: measure only Stoa]
    #[arg(long, value_name = "KUBECONFIG")]
    pub peer: Option<PathBuf>,
    /// Replicas of the Deployment; 0 skips the rollouts.
    #[arg(long, default_value_t = 5_000)]
    pub pods: u32,
}

/// Measures Stoa, then the peer, which stays busy for a while with deleting its Pods.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
    let stoa = measure(
        cluster.client("s1").await?,
        ClusterSystem::Stoa,
        options.pods,
    )
    .await?;
    cluster.finish();
    let names = ["0 to all Ready", "rolling update"];
    let times = |side: &str, seconds: [f64; 2]| {
        [0, 1].map(|at| {
            Measurement::new(
                format!("{side}: {}", names[at]),
                seconds[at],
                "s",
                PerfTarget::None,
            )
        })
    };
    let mut measurements = times("Stoa", stoa).to_vec();
    if let Some(path) = &options.peer {
        let client = connect::from_kubeconfig(path).await?;
        let peer = measure(client, ClusterSystem::Kubernetes, options.pods).await;
        let peer = peer.map_err(|error| error.context("the peer"))?;
        measurements.extend(times("Kubernetes", peer));
        measurements.extend([0, 1].map(|at| {
            let name = format!("Stoa is faster, {}", names[at]);
            Measurement::new(name, peer[at] / stoa[at], "times", PerfTarget::AtLeast(5.0))
        }));
    }
    Ok(measurements)
}

/// Returns the seconds that the first rollout and the update take.
async fn measure(client: Client, system: ClusterSystem, pods: u32) -> TestResult<[f64; 2]> {
    let nodes = SimulatedNodes::start(client, system);
    let namespace = format!("bench-workloads-{}", std::process::id());
    nodes.create_namespace(&namespace).await?;
    let rollouts = async {
        let labels = json!({NODE_LABEL: namespace});
        let add = async |number| nodes.add(&format!("{namespace}-{number}"), &labels).await;
        try_join_all((0..pods.div_ceil(PODS_PER_NODE)).map(add)).await?;
        let all = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
        let (own, client) = (format!("{all}/web"), nodes.client());
        let first = time_rollout(client, ("POST", &all), &manifest(&labels, pods, 1), &own).await?;
        let update =
            time_rollout(client, ("PATCH", &own), &manifest(&labels, pods, 2), &own).await?;
        Ok([first, update])
    };
    let outcome: TestResult<_> = Box::pin(rollouts).await;
    if system == ClusterSystem::Kubernetes {
        nodes.delete_namespace(&namespace).await?;
    }
    outcome
}

fn manifest(node_labels: &Value, replicas: u32, version: u32) -> Value {
    let container = json!({
        "name": "main", "image": format!("localhost/simulated:{version}"),
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
    });
    let template = json!({
        "metadata": {"labels": {"app": "web"}},
        "spec": {"containers": [container], "nodeSelector": node_labels},
    });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template},
    })
}

/// Sends a request, and returns the seconds until `kubectl rollout status` would report success.
async fn time_rollout(
    client: &Client,
    (method, path): (&str, &str),
    body: &Value,
    deployment: &str,
) -> TestResult<f64> {
    let started = Instant::now();
    write_json(client, method, path, body).await?;
    wait::until("the rollout", TIMEOUT, async || {
        let found: Deployment =
            serde_json::from_value(connect::get_json(client, deployment).await?)?;
        let (wanted, status) = (
            found.spec.and_then(|spec| spec.replicas),
            found.status.unwrap_or_default(),
        );
        let is_complete = status.observed_generation == found.metadata.generation
            && [
                status.replicas,
                status.updated_replicas,
                status.available_replicas,
            ] == [wanted; 3];
        error::ensure(is_complete, || format!("{status:?}"))
    })
    .await?;
    Ok(started.elapsed().as_secs_f64())
}
