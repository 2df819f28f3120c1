//! Benchmark of the Mesos APIs: task launches on simulated agents compared with the built-in
//! scheduler, and GET_STATE on a large cluster under write load.

mod launches;

mod simulated_agents;

mod state;

use harness::Measurement;
use harness::{ClusterConfig, TestCluster, TestResult, connect, error, objects};
use manifests::bundle::{Transaction, TransactionOperation, TransactionTarget, TransactionVerb};
use manifests::kinds::API_VERSION;
use serde_json::Value;

use simulated_agents::InstantAgents;

/// Parameters of the Mesos benchmark.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of servers.
    pub replicas: usize,
    /// Number of tasks to launch, first by a framework and then by the built-in scheduler.
    pub launches: usize,
    /// Number of simulated agents to launch them on.
    pub launch_agents: usize,
    /// Number of tasks that the framework launches per offer.
    pub per_offer: usize,
    /// Number of agents in the GET_STATE benchmark.
    pub agents: usize,
    /// Number of running tasks in the GET_STATE benchmark.
    pub tasks: usize,
    /// Duration of the write load in seconds, run once alone and once alongside GET_STATE.
    pub seconds: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            replicas: 3,
            launches: 20_000,
            launch_agents: 100,
            per_offer: 100,
            agents: 10_000,
            tasks: 100_000,
            seconds: 20,
        }
    }
}

/// Runs both benchmarks, each on a new cluster.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    let cluster = start_cluster(options).await?;
    let client = cluster.client(&cluster.leader().await?).await?;
    let agents = InstantAgents::start(&client, options.launch_agents).await?;
    let mut measurements = launches::measure(&cluster, &agents, options).await?;
    drop(agents);
    cluster.finish();

    let other = self::start_cluster(options).await?;
    measurements.extend(state::measure(&other, options).await?);
    other.finish();
    Ok(measurements)
}

/// Starts servers with a long agent timeout, since the simulated agents send only one heartbeat.
async fn start_cluster(options: &Options) -> TestResult<TestCluster> {
    let config = ClusterConfig::new(options.replicas, 0).with_mesos();
    TestCluster::start(config.server_flags(&["--agent-timeout", "24h"])).await
}

/// Builds a transaction operation: a create, or a patch of a subresource.
pub(crate) fn operation(
    resource: &str,
    name: &str,
    subresource: Option<&str>,
    body: Value,
) -> TransactionOperation {
    let namespace = (resource != "agents").then(|| objects::NAMESPACE.to_owned());
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: resource.to_owned(),
            namespace,
            name: name.to_owned(),
        },
        subresource: subresource.map(str::to_owned),
        verb: match subresource {
            Some(_) => TransactionVerb::Patch,
            None => TransactionVerb::Create,
        },
        body,
    }
}

/// Commits the operations as one transaction.
pub(crate) async fn commit(
    client: &kube::Client,
    operations: Vec<TransactionOperation>,
) -> TestResult<()> {
    let body = serde_json::to_vec(&Transaction::new(Vec::new(), operations))?;
    let path = "/apis/stoa.dev/v1/transactions";
    let response = connect::send_body(client, "POST", path, "application/json", body).await?;
    error::ensure(response.status.is_success(), || {
        format!("{} {}", response.status, response.text())
    })
}
