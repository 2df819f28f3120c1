//! Benchmark of the Mesos APIs: task launches on simulated agents compared with the built-in
//! scheduler, and GET_STATE on a large cluster under write load.

pub(crate) mod launches;

mod state;

use stoa_harness::Measurement;
use stoa_harness::simulated_nodes::{SimulatedNodes, TaskReport};
use stoa_harness::{ClusterConfig, TestCluster, TestResult};

/// The CPUs of each agent: so many that capacity limits no rate.
const AGENT_CPUS: usize = 1_000;

/// Parameters of the Mesos benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// Number of servers.
    #[arg(long, default_value_t = 3)]
    pub replicas: usize,
    /// Number of tasks to launch, first by a framework and then by the built-in scheduler.
    #[arg(long, default_value_t = 20_000)]
    pub launches: usize,
    /// Number of simulated agents to launch them on.
    #[arg(long = "machines", value_name = "MACHINES", default_value_t = 100)]
    pub launch_agents: usize,
    /// Number of tasks that the framework launches per offer.
    #[arg(long, default_value_t = 100)]
    pub per_offer: usize,
    /// Number of agents in the GET_STATE benchmark.
    #[arg(long, default_value_t = 10_000)]
    pub agents: usize,
    /// Number of running tasks in the GET_STATE benchmark.
    #[arg(long, default_value_t = 100_000)]
    pub tasks: usize,
    /// Duration of the write load in seconds, run once alone and once alongside GET_STATE.
    #[arg(long, default_value_t = 20)]
    pub seconds: u64,
}

/// Runs both benchmarks, each on a new cluster.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    let cluster = start_cluster(options).await?;
    let client = cluster.client(&cluster.leader().await?).await?;
    let mut agents = SimulatedNodes::start_for_tasks(client, TaskReport::Finished);
    agents
        .add_cordoned(options.launch_agents, AGENT_CPUS)
        .await?;
    agents.uncordon().await?;
    let mut measurements = launches::measure(&cluster, &mut agents, options).await?;
    drop(agents);
    cluster.finish();

    let other = self::start_cluster(options).await?;
    measurements.extend(state::measure(&other, options).await?);
    other.finish();
    Ok(measurements)
}

/// Starts servers with a long agent timeout, since the agents of GET_STATE send only one heartbeat.
async fn start_cluster(options: &Options) -> TestResult<TestCluster> {
    let config = ClusterConfig::new(options.replicas, 0).with_mesos();
    TestCluster::start(config.server_flags(&["--agent-timeout", "24h"])).await
}
