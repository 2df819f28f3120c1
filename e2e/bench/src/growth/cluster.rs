//! `GrowthCluster`: one server with simulated nodes. It creates objects, and waits until the server
//! has finished the work that they cause.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use serde_json::json;
use stoa_harness::cluster::READY_TIMEOUT;
use stoa_harness::connect::write_json;
use stoa_harness::simulated_nodes::{ClusterSystem, SimulatedNodes};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, wait};
use stoa_manifests::bundle::{Transaction, TransactionOperation};

use super::cases::{CreatableKinds, GrowthCase};
use crate::usage::ThreadCpuTimes;

const TRANSACTIONS: &str = "/apis/stoa.dev/v1/transactions";

/// As many as the workload controllers put into one transaction.
const OPERATIONS_MAX: usize = 100;

/// Short, because each case waits at least four times.
const IDLE_WINDOW: Duration = Duration::from_millis(200);

/// An idle server may use twice the cores of an empty one, and this many more for heartbeats.
const IDLE_CORES_EXTRA: f64 = 0.01;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct GrowthCluster {
    pub(super) kinds: CreatableKinds,
    /// Dropped before the cluster, so that no report goes to a dead server.
    nodes: SimulatedNodes,
    cluster: TestCluster,
}

impl GrowthCluster {
    pub(super) async fn start() -> TestResult<Self> {
        let cluster = Box::pin(TestCluster::start(ClusterConfig::new(1, 0))).await?;
        let client = cluster.client("s1").await?;
        Ok(Self {
            kinds: Box::pin(CreatableKinds::discover(&client)).await?,
            nodes: SimulatedNodes::start(client, ClusterSystem::Stoa),
            cluster,
        })
    }

    /// Creates the case's namespace, nodes and setup objects.
    pub(super) async fn prepare(&mut self, case: &GrowthCase) -> TestResult<()> {
        let nodes = &self.nodes;
        nodes.create_namespace(&case.name).await?;
        let labels = json!({});
        let names: Vec<_> = (1..=case.nodes).map(|it| format!("host-{it}")).collect();
        try_join_all(names.iter().map(|name| nodes.add(name, &labels))).await?;
        if case.setup.is_empty() {
            return Ok(());
        }
        for object in &case.setup {
            let creation = case.creation(&self.kinds, object, 0)?;
            self.create(&creation).await?;
        }
        // The setup may have defined a kind.
        let discovered = wait::until("the kinds of the case", READY_TIMEOUT, async || {
            let kinds = Box::pin(CreatableKinds::discover(nodes.client())).await?;
            case.creations(&kinds, 1..2)?;
            Ok(kinds)
        });
        self.kinds = discovered.await?;
        Ok(())
    }

    /// Creates objects in few transactions.
    pub(super) async fn create_all(&self, creations: &[TransactionOperation]) -> TestResult<()> {
        for batch in creations.chunks(OPERATIONS_MAX) {
            let body = serde_json::to_value(Transaction::new(Vec::new(), batch.to_vec()))?;
            write_json(self.nodes.client(), "POST", TRANSACTIONS, &body).await?;
        }
        Ok(())
    }

    /// Creates one object in a request of its own.
    pub(super) async fn create(&self, creation: &TransactionOperation) -> TestResult<()> {
        let target = &creation.target;
        let root = match target.api_version.as_str() {
            "v1" => "/api/v1".to_owned(),
            version => format!("/apis/{version}"),
        };
        let path = match &target.namespace {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", target.resource),
            None => format!("{root}/{}", target.resource),
        };
        write_json(self.nodes.client(), "POST", &path, &creation.body).await?;
        Ok(())
    }

    /// Evicts a Pod as a dry run.
    pub(super) async fn try_eviction(&self, namespace: &str, pod: &str) -> TestResult<()> {
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/eviction?dryRun=All");
        let body =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        write_json(self.nodes.client(), "POST", &path, &body).await?;
        Ok(())
    }

    /// Returns the fewest cores that the server uses in one of several windows.
    pub(super) async fn idle_cores(&self) -> TestResult<f64> {
        let mut fewest = f64::MAX;
        for _ in 0..10 {
            fewest = fewest.min(self.cores_during(IDLE_WINDOW).await?);
        }
        Ok(fewest)
    }

    /// Waits until the server uses little more than the `idle_cores` of an empty one.
    pub(super) async fn wait_until_idle(
        &self,
        case: &GrowthCase,
        idle_cores: f64,
    ) -> TestResult<()> {
        let window = case.idle_ms.map_or(IDLE_WINDOW, Duration::from_millis);
        let started = Instant::now();
        loop {
            let cores = self.cores_during(window).await?;
            if cores <= 2.0 * idle_cores + IDLE_CORES_EXTRA {
                return Ok(());
            }
            error::ensure(started.elapsed() < IDLE_TIMEOUT, || {
                format!("the server still uses {cores:.3} cores after {IDLE_TIMEOUT:?}")
            })?;
        }
    }

    async fn cores_during(&self, window: Duration) -> TestResult<f64> {
        let before = self.cpu_times()?;
        tokio::time::sleep(window).await;
        Ok(self.cpu_times()?.since(&before).div_duration_f64(window))
    }

    pub(super) fn cpu_times(&self) -> TestResult<ThreadCpuTimes> {
        ThreadCpuTimes::read(self.cluster.pid("s1")?)
    }

    pub(super) fn finish(self) {
        drop(self.nodes);
        self.cluster.finish();
    }
}
