//! Short random histories of each kind of workload, on simulated nodes. `stoa-e2e compare` runs
//! longer ones beside Kubernetes' controllers.

use stoa_harness::simulated_nodes::{ClusterSystem, SimulatedNodes};
use stoa_harness::{ClusterConfig, TestCluster, compare, error, host};

#[test]
fn workloads_settle_after_every_step() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let nodes = SimulatedNodes::start(cluster.client("s1").await?, ClusterSystem::Stoa);
        let failures = compare::workloads::failures(&nodes, None, 0..4, 4).await;
        error::ensure(failures.is_empty(), || failures.join("\n\n"))?;
        drop(nodes);
        cluster.finish();
        Ok(())
    });
}
