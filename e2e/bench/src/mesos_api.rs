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
