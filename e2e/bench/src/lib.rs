//! The benchmarks of `stoa-e2e bench*`, one module each. This file has the cluster benchmark:
//! binding rate, latency from create to Running, idle memory use and failover time.
//!
//! `cargo test` runs only this crate's unit tests, never a benchmark.
#![expect(
    clippy::disallowed_methods,
    reason = "benchmarks use real processes and clocks"
)]

pub mod agent;
pub mod allocator;
pub mod api;
mod binding;
pub mod console;
pub mod etcd;
mod failover;
pub mod growth;
mod latency;
mod memory;
pub mod mesos_api;
pub mod new_leader;
pub mod overload;
pub mod pods;
pub mod short_tasks;
pub mod store;
pub mod traffic;
mod usage;

pub mod workloads;

use stoa_harness::{ClusterConfig, Measurement, TestCluster, TestResult, objects};

/// Parameters of the cluster benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of servers.
    #[arg(long, default_value_t = 3)]
    pub replicas: usize,
    /// Number of agents.
    #[arg(long, default_value_t = 3)]
    pub agents: usize,
    /// Number of tasks that are pending when the agents are uncordoned.
    #[arg(long, default_value_t = 3_000)]
    pub backlog: usize,
    /// Number of tasks created sequentially to measure latency.
    #[arg(long, default_value_t = 200)]
    pub singles: usize,
    /// Number of times the leader is killed.
    #[arg(long, default_value_t = 5)]
    pub kills: usize,
}

/// Runs all measurements on one cluster, ordered so that none disturbs a later one.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    // Ample capacity, so that only the scheduler limits the rate.
    let config = ClusterConfig::new(options.replicas, options.agents)
        .resources("cpus=100000;mem=100Ti;disk=100Ti;ports=[31000-32000]");
    let mut cluster = TestCluster::start(config).await?;
    let mut measurements = memory::measure_idle(&cluster).await?;
    objects::create_tenant(&cluster.client("s1").await?, "bench", 1.0).await?;
    measurements.extend(latency::measure(&cluster, options.singles).await?);
    measurements.extend(binding::measure(&cluster, options.backlog).await?);
    if options.replicas > 1 {
        measurements.extend(failover::measure(&mut cluster, options.kills).await?);
    }
    cluster.finish();
    Ok(measurements)
}
