//! Two pools with weights 1 and 3 and excess demand converge to shares of 1:3.

use std::time::Duration;

use kube::api::DeleteParams;
use kube::{Client, ResourceExt};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_manifests::lifecycle::TaskState::Running;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn shares_converge_to_the_pool_weights() {
    host::run_test(async || {
        // Of sixteen slots, one pool gets four and the other twelve.
        let mut cluster =
            TestCluster::start(ClusterConfig::new(1, 0).resources("cpus=8;mem=8Gi")).await?;
        let client = cluster.client("s1").await?;
        for (tenant, weight) in [("modest", 1.0), ("grand", 3.0)] {
            objects::create_tenant(&client, tenant, weight).await?;
            for number in 0..24 {
                let name = format!("{tenant}-{number:02}");
                objects::create(&client, &objects::task(&name, tenant, "sleep 600", "1")).await?;
            }
        }
        for agent in ["a1", "a2"] {
            cluster.add_agent(agent, &[])?;
        }
        cluster.wait_agents_ready().await?;
        wait_converged(&client).await?;

        // Free slots in the larger share only. They must be refilled so that the ratio holds again.
        let tasks = objects::list_tasks(&client).await?;
        let grand = tasks.iter().filter(|t| t.spec.framework == "grand");
        for task in grand.filter(|t| objects::state(t) == Running).take(5) {
            objects::tasks(&client)
                .delete(&task.name_any(), &DeleteParams::default())
                .await?;
        }
        wait_converged(&client).await?;
        cluster.finish();
        Ok(())
    });
}

async fn wait_converged(client: &Client) -> TestResult<()> {
    wait::until("shares of 4 and 12", TIMEOUT, async || {
        let tasks = objects::list_tasks(client).await?;
        let doomed = tasks
            .iter()
            .any(|t| t.metadata.deletion_timestamp.is_some());
        let modest = objects::count(&tasks, "modest", Running);
        let grand = objects::count(&tasks, "grand", Running);
        error::ensure(
            !doomed && modest + grand == 16 && (3..=5).contains(&modest),
            || format!("{modest} and {grand} run, deletions in progress: {doomed}"),
        )
    })
    .await
}
