//! Cluster benchmark: binding rate, latency from create to Running, idle memory use, and the time
//! from SIGKILL of the leader to the next acknowledged write.

pub mod agent;
pub mod allocator;
pub mod api;
pub mod binding;
pub mod failover;
pub mod latency;
pub mod measurement;
pub mod memory;
pub mod store;
mod usage;

use crate::{ClusterConfig, TestCluster, TestResult, objects};

pub use measurement::Measurement;

/// Parameters of the cluster benchmark.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of servers.
    pub replicas: usize,
    /// Number of agents.
    pub agents: usize,
    /// Number of tasks that are pending when the agents are uncordoned.
    pub backlog: usize,
    /// Number of tasks created sequentially to measure latency.
    pub singles: usize,
    /// Number of times the leader is killed.
    pub kills: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            replicas: 3,
            agents: 3,
            backlog: 3_000,
            singles: 200,
            kills: 5,
        }
    }
}

/// Runs all measurements on one cluster, ordered so that none disturbs a later one.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    // Ample capacity, so that only the scheduler limits the rate.
    let plan = ClusterConfig::new(options.replicas, options.agents)
        .resources("cpus=100000;mem=100Ti;disk=100Ti;ports=[31000-32000]");
    let mut cluster = TestCluster::start(plan).await?;
    let mut measurements = memory::idle(&cluster).await?;
    objects::create_tenant(&cluster.client("s1").await?, "bench", 1.0).await?;
    measurements.extend(latency::measure(&cluster, options.singles).await?);
    measurements.extend(binding::measure(&cluster, options.backlog).await?);
    if options.replicas > 1 {
        measurements.extend(failover::measure(&mut cluster, options.kills).await?);
    }
    cluster.finish();
    Ok(measurements)
}
