//! Tests scheduler failover and server failover.

use std::time::Duration;

use ::mesos::wire::MesosWireFormat;
use harness::mesos::scheduler::{self, TestScheduler};
use harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use kube::Client;
use manifests::lifecycle::TaskState;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);

/// A resubscribed framework must get offers within this time.
const OFFERS_MAX: Duration = Duration::from_secs(2);

pub(crate) fn forgets_nothing() {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 1).mesos().resources("cpus=4;mem=4Gi");
        let mut cluster = TestCluster::start(plan).await?;
        cluster.all_voters_ready().await?;
        let leader = cluster.leader().await?;
        let others = cluster.server_names();
        let others: Vec<_> = others.into_iter().filter(|name| *name != leader).collect();

        too_late(&cluster, &others[0]).await?;
        let address = cluster.mesos_address(&leader)?;
        let info = scheduler::framework("failover", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.offer().await?;
        let tasks = ["one", "two"].map(|id| scheduler::command(id, &offer, "sleep 600"));
        framework.launch(&offer, &tasks).await?;
        framework.until("one", "TASK_RUNNING").await?;
        let missed = framework.update("two").await?;

        // The scheduler dies and resubscribes through another server.
        let other = cluster.mesos_address(&others[0])?;
        let mut framework = framework.resubscribe(&other).await?;
        let offer = framework.offer_within(OFFERS_MAX).await?;
        assert!(offer.is_some(), "no offer came within {OFFERS_MAX:?}");
        assert_eq!(framework.update("two").await?["uuid"], missed["uuid"]);

        // Its server dies. A third server has all undelivered updates.
        cluster.kill(&others[0]).await?;
        let end = framework.event("what a dead server says", |_| false).await;
        assert!(end.is_err(), "{end:?}");
        let third = cluster.mesos_address(&others[1])?;
        let mut framework = framework.resubscribe(&third).await?;
        let again = framework.update("two").await?;
        assert_eq!(again["uuid"], missed["uuid"]);
        framework.acknowledge(&again).await?;
        for id in ["one", "two"] {
            framework
                .call("KILL", json!({"task_id": {"value": id}}))
                .await?;
            framework.until(id, "TASK_KILLED").await?;
        }
        cluster.finish();
        Ok(())
    });
}

/// A framework that exceeds its failover timeout is removed, and its tasks are killed.
async fn too_late(cluster: &TestCluster, server: &str) -> TestResult<()> {
    let address = cluster.mesos_address(server)?;
    let info = scheduler::framework("late", 0.0);
    let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
    let offer = framework.offer().await?;
    let task = scheduler::command("left", &offer, "sleep 600");
    framework.launch(&offer, &[task]).await?;
    framework.until("left", "TASK_RUNNING").await?;
    let (id, info) = (framework.id().to_owned(), framework.info().clone());
    drop(framework);
    let client = cluster.client(server).await?;
    wait::until("its task to be stopped", LIMIT, async || {
        is_killed(&client, &id).await
    })
    .await?;
    let refused = TestScheduler::start(&address, MesosWireFormat::Json, info).await;
    let why = refused.map(|framework| framework.subscribed);
    assert!(format!("{why:?}").contains("removed"), "{why:?}");
    Ok(())
}

async fn is_killed(client: &Client, framework: &str) -> TestResult<()> {
    let tasks = objects::list_tasks(client).await?;
    let killed = objects::count(&tasks, framework, TaskState::Killed);
    error::ensure(killed == 1, || format!("{killed} tasks are killed"))
}
