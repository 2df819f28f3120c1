//! Tests scheduler failover and server failover.

use std::time::Duration;

use kube::{Api, Client};
use serde_json::json;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_manifests::kinds::Framework;
use stoa_manifests::lifecycle::TaskState;
use stoa_mesos_types::wire::MesosWireFormat;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A resubscribed framework must get offers within this time.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn loses_no_updates() {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 1)
            .with_mesos()
            .resources("cpus=4;mem=4Gi");
        let mut cluster = TestCluster::start(plan).await?;
        cluster.wait_all_voters().await?;
        let leader = cluster.leader().await?;
        let others = cluster.server_names();
        let others: Vec<_> = others.into_iter().filter(|name| *name != leader).collect();

        check_handover(&cluster, &others[0], &leader).await?;
        check_failover_timeout(&cluster, &others[0]).await?;
        let address = cluster.mesos_address(&leader)?;
        let info = scheduler::framework_info("failover", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.next_offer().await?;
        let tasks = ["one", "two"].map(|id| scheduler::command_task(id, &offer, "sleep 600"));
        framework.launch(&offer, &tasks).await?;
        framework.wait_for_state("one", "TASK_RUNNING").await?;
        let missed = framework.next_update("two").await?;

        // The scheduler dies and resubscribes through another server.
        let mut framework =
            resubscribe_beside_a_dead_webhook(&cluster, &framework, &others[0]).await?;
        let offer = framework.offer_within(OFFER_TIMEOUT).await?;
        assert!(offer.is_some(), "no offer came within {OFFER_TIMEOUT:?}");
        assert_eq!(framework.next_update("two").await?["uuid"], missed["uuid"]);

        // Its server dies. A third server has all undelivered updates.
        cluster.kill(&others[0]).await?;
        let end = framework
            .wait_for_event("what a dead server says", |_| false)
            .await;
        assert!(end.is_err(), "{end:?}");
        let third = cluster.mesos_address(&others[1])?;
        let mut framework = framework.resubscribe(&third).await?;
        let again = framework.next_update("two").await?;
        assert_eq!(again["uuid"], missed["uuid"]);
        framework.acknowledge(&again).await?;
        for id in ["one", "two"] {
            framework
                .call("KILL", json!({"task_id": {"value": id}}))
                .await?;
            framework.wait_for_state(id, "TASK_KILLED").await?;
        }
        cluster.finish();
        Ok(())
    });
}

/// A known framework can return while a webhook is down, and a new one cannot subscribe.
async fn resubscribe_beside_a_dead_webhook(
    cluster: &TestCluster,
    framework: &TestScheduler,
    server: &str,
) -> TestResult<TestScheduler> {
    let address = &cluster.mesos_address(server)?;
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "dead"},
        "webhooks": [{
            "name": "dead.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"namespace": "default", "name": "gone"}},
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["frameworks"]}],
        }],
    });
    let webhook = webhook.to_string();
    let applied = cluster.stoa_with_stdin(&["apply", "-f", "-"], &webhook);
    applied.await?.ok()?;
    let info = scheduler::framework_info("new", 0.0);
    let refused = TestScheduler::start(address, MesosWireFormat::Json, info).await;
    let why = format!("{:?}", refused.map(|framework| framework.subscribed));
    assert!(why.contains("status: 503"), "{why}");
    let log = std::fs::read_to_string(cluster.root().join(format!("logs/{server}.log")))?;
    let is_reason = |line: &str| line.contains("subscribe") && line.contains("dead.example.com");
    assert!(log.lines().any(is_reason), "{log}");
    framework.resubscribe(address).await
}

/// A server stores the acknowledgements that it has received before the next one sends updates.
async fn check_handover(cluster: &TestCluster, from: &str, to: &str) -> TestResult<()> {
    let (first, second) = (cluster.mesos_address(from)?, cluster.mesos_address(to)?);
    let [before, now] = crate::lifecycle::resubscribe_after_a_burst(&first, &second).await?;
    let frameworks = Api::<Framework>::default_namespaced(cluster.client(to).await?);
    wait::until("the first server to hand over", TIMEOUT, async || {
        let status = frameworks.get(now.id()).await?.status;
        let connection = status.unwrap().connection.unwrap();
        let is_flushed = connection.flushed_stream.as_deref() == Some(before.stream_id());
        error::ensure(is_flushed && connection.connected, || {
            format!("{connection:?}")
        })
    })
    .await?;
    now.tear_down().await
}

/// A framework that exceeds its failover timeout is removed, and its tasks are killed.
async fn check_failover_timeout(cluster: &TestCluster, server: &str) -> TestResult<()> {
    let address = cluster.mesos_address(server)?;
    let info = scheduler::framework_info("late", 0.0);
    let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
    let offer = framework.next_offer().await?;
    let task = scheduler::command_task("left", &offer, "sleep 600");
    framework.launch(&offer, &[task]).await?;
    framework.wait_for_state("left", "TASK_RUNNING").await?;
    let (id, info) = (framework.id().to_owned(), framework.info().clone());
    drop(framework);
    let client = cluster.client(server).await?;
    wait::until("its task to be stopped", TIMEOUT, async || {
        wait_killed(&client, &id).await
    })
    .await?;
    let refused = TestScheduler::start(&address, MesosWireFormat::Json, info).await;
    let why = refused.map(|framework| framework.subscribed);
    assert!(format!("{why:?}").contains("removed"), "{why:?}");
    Ok(())
}

async fn wait_killed(client: &Client, framework: &str) -> TestResult<()> {
    let tasks = objects::list_tasks(client).await?;
    let killed = objects::count(&tasks, framework, TaskState::Killed);
    error::ensure(killed == 1, || format!("{killed} tasks are killed"))
}
