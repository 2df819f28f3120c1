//! Benchmark of starting and deleting Pods on one node, on Stoa and on a Kubernetes cluster on the
//! same host. Both get the same requests, and both have the image before the clock starts.
//!
//! It measures the time until all Pods are Ready and until all are gone, and the PSS of the node's
//! and the control plane's own processes.

mod processes;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use serde_json::json;
use stoa_harness::measurement::{Measurement, PerfTarget};
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, connect, error, wait};

use crate::memory::SETTLE_TIME;
use processes::{ClusterMemory, ClusterProcesses};

const LABEL: &str = "stoa.dev/bench-pods";

/// Concurrent requests: enough that the client does not limit either side.
const CONCURRENCY: usize = 16;

/// Timeout for all Pods to become ready, or to disappear.
const TIMEOUT: Duration = Duration::from_secs(900);

/// As PID 1, `sleep` alone would ignore SIGTERM, and each deletion would take the grace period.
const SCRIPT: &str = "trap 'exit 0' TERM; sleep 86400 & wait";

/// Parameters of the Pod benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The kubeconfig of a Kubernetes cluster of one node, which runs on this host and in this
    /// network namespace [default: measure only Stoa]
    #[arg(long, value_name = "KUBECONFIG")]
    pub peer: Option<PathBuf>,
    /// An image with `sh` and `sleep` that the peer's node has or can pull.
    #[arg(long, value_name = "IMAGE", default_value = "localhost/busybox:1")]
    pub peer_image: String,
    /// Number of Pods.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    pub pods: u16,
}

/// The results of one cluster.
#[derive(Clone, Copy, Debug)]
struct PodBenchResult {
    ready_s: f64,
    gone_s: f64,
    /// Memory while all Pods run.
    memory: ClusterMemory,
}

/// Measures the peer, then Stoa.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    let peer = match &options.peer {
        Some(path) => {
            let client = connect::from_kubeconfig(path).await?;
            let processes = ClusterProcesses::Kubernetes;
            let result = measure(
                &client,
                &options.peer_image,
                options.pods.into(),
                &processes,
            )
            .await;
            Some(result.map_err(|error| error.context("the peer"))?)
        }
        None => None,
    };
    let dir = tempfile::tempdir()?;
    let image = crate::agent::build_image(dir.path()).await?;
    let others = processes::all_pids()?;
    let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
    let processes = ClusterProcesses::Stoa {
        server: cluster.pid("s1")?,
        others,
    };
    let stoa = measure(
        &cluster.client("s1").await?,
        &image.name,
        options.pods.into(),
        &processes,
    )
    .await?;
    cluster.finish();

    let mut measurements = stoa.measurements("Stoa");
    if let Some(peer) = peer {
        measurements.extend(peer.measurements("Kubernetes"));
        measurements.extend(stoa.ratios(peer));
    }
    Ok(measurements)
}

impl PodBenchResult {
    fn measurements(self, side: &str) -> Vec<Measurement> {
        let one = |(what, value, unit)| {
            Measurement::new(format!("{side}: {what}"), value, unit, PerfTarget::None)
        };
        let all = [
            ("first create to all Ready", self.ready_s, "s"),
            ("first delete to all gone", self.gone_s, "s"),
            ("node, anonymous PSS", self.memory.node_mb, "MB"),
            (
                "control plane, anonymous PSS",
                self.memory.control_plane_mb,
                "MB",
            ),
        ];
        all.map(one).into()
    }

    fn ratios(self, peer: Self) -> [Measurement; 4] {
        let total = |memory: ClusterMemory| memory.node_mb + memory.control_plane_mb;
        let faster = |name, ratio| Measurement::new(name, ratio, "times", PerfTarget::AtLeast(5.0));
        let share =
            |name, ratio: f64| Measurement::new(name, 100.0 * ratio, "%", PerfTarget::AtMost(25.0));
        [
            faster("Stoa is faster to Ready", peer.ready_s / self.ready_s),
            faster("Stoa is faster to gone", peer.gone_s / self.gone_s),
            share(
                "Stoa's share of memory, node",
                self.memory.node_mb / peer.memory.node_mb,
            ),
            share(
                "Stoa's share of memory, with control plane",
                total(self.memory) / total(peer.memory),
            ),
        ]
    }
}

async fn measure(
    client: &Client,
    image: &str,
    count: usize,
    processes: &ClusterProcesses,
) -> TestResult<PodBenchResult> {
    let nodes = Api::<Node>::all(client.clone())
        .list(&ListParams::default())
        .await?
        .items
        .len();
    error::ensure(nodes == 1, || {
        format!("the cluster has {nodes} nodes, but needs exactly one")
    })?;
    let api = Api::namespaced(client.clone(), "default");
    let rounds = async {
        // The first Pod pulls and unpacks the image.
        start(&api, image, 1).await?;
        delete(&api, 1).await?;
        let ready_s = start(&api, image, count).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        let memory = processes.memory()?;
        let gone_s = delete(&api, count).await?;
        Ok(PodBenchResult {
            ready_s,
            gone_s,
            memory,
        })
    };
    let result = Box::pin(rounds).await;
    if result.is_err() {
        // The first error says more than a failure of this cleanup would.
        let ours = ListParams::default().labels(LABEL);
        drop(api.delete_collection(&DeleteParams::default(), &ours).await);
    }
    result
}

fn pod_name(number: usize) -> String {
    format!("bench-pods-{number:03}")
}

/// Creates the Pods, and returns the seconds until all are Ready.
async fn start(api: &Api<Pod>, image: &str, count: usize) -> TestResult<f64> {
    let create = async |number| {
        let pod = serde_json::from_value(json!({
            "metadata": {"name": pod_name(number), "labels": {LABEL: "true"}},
            "spec": {"containers": [{
                "name": "main", "image": image, "imagePullPolicy": "IfNotPresent",
                "command": ["/bin/sh", "-c", SCRIPT],
            }]},
        }))?;
        api.create(&PostParams::default(), &pod).await?;
        Ok(())
    };
    time_until(api, count, create, ready_pod)
        .await
        .map_err(|error| error.context("starting Pods"))
}

/// Deletes the Pods gracefully, and returns the seconds until all are gone.
async fn delete(api: &Api<Pod>, count: usize) -> TestResult<f64> {
    let delete = async |number| {
        api.delete(&pod_name(number), &DeleteParams::default())
            .await?;
        Ok(())
    };
    time_until(api, count, delete, deleted_pod)
        .await
        .map_err(|error| error.context("deleting Pods"))
}

fn ready_pod(event: &watcher::Event<Pod>) -> Option<&Pod> {
    let (watcher::Event::Apply(pod) | watcher::Event::InitApply(pod)) = event else {
        return None;
    };
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions
        .any(|one| one.type_ == "Ready" && one.status == "True")
        .then_some(pod)
}

const fn deleted_pod(event: &watcher::Event<Pod>) -> Option<&Pod> {
    let watcher::Event::Delete(pod) = event else {
        return None;
    };
    Some(pod)
}

/// Sends a request for each Pod, and returns the seconds until a watch has shown each as `done`.
async fn time_until(
    api: &Api<Pod>,
    count: usize,
    request: impl AsyncFn(usize) -> TestResult<()>,
    done: fn(&watcher::Event<Pod>) -> Option<&Pod>,
) -> TestResult<f64> {
    let mut events = watcher(api.clone(), watcher::Config::default().labels(LABEL)).boxed();
    while !matches!(
        events.try_next().await?,
        Some(watcher::Event::InitDone) | None
    ) {}
    let started = Instant::now();
    let requests = stream::iter(0..count).map(|number| request(number));
    let requests = requests.buffer_unordered(CONCURRENCY).try_collect::<()>();
    let mut left: BTreeSet<String> = (0..count).map(pod_name).collect();
    let watch = async {
        while !left.is_empty() {
            let event = events.try_next().await?;
            let event = event.ok_or_else(|| TestError::new("the watch ended"))?;
            if let Some(pod) = done(&event) {
                left.remove(&pod.name_any());
            }
        }
        Ok(started.elapsed().as_secs_f64())
    };
    let both = Box::pin(futures::future::try_join(requests, watch));
    let outcome = wait::timeout("this", TIMEOUT, both).await;
    let ((), seconds) =
        outcome.map_err(|error| error.context(&format!("waiting for {left:?}")))??;
    Ok(seconds)
}
