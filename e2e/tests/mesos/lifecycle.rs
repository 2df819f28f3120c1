//! Tests a framework's lifecycle from subscription to teardown, in both encodings.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::mesos::client::MesosEndpoint;
use stoa_harness::mesos::http;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_mesos_types::wire::MesosWireFormat;

/// Starts one server and one agent with ample capacity.
pub(crate) async fn start_small_cluster() -> TestResult<(TestCluster, String)> {
    let plan = ClusterConfig::new(1, 1).with_mesos();
    let plan = plan.resources("cpus=4;mem=4Gi;disk=4Gi;ports=[31000-31999]");
    let cluster = TestCluster::start(plan).await?;
    let address = cluster.mesos_address("s1")?;
    Ok((cluster, address))
}

pub(crate) fn in_json() {
    host::run_test(async || run_lifecycle(MesosWireFormat::Json).await);
}

pub(crate) fn in_protobuf() {
    host::run_test(async || run_lifecycle(MesosWireFormat::Protobuf).await);
}

async fn run_lifecycle(format: MesosWireFormat) -> TestResult<()> {
    let (cluster, address) = start_small_cluster().await?;
    check_first_heartbeat(&address, format).await?;
    let info = scheduler::framework_info("life", 600.0);
    let mut framework = TestScheduler::start(&address, format, info).await?;
    let offer = framework.next_offer().await?;
    check_legacy_offer(&offer)?;
    let tasks = [
        ("ends", "exit 0"),
        ("fails", "exit 3"),
        ("stays", "sleep 600"),
    ];
    let tasks = tasks.map(|(id, command)| scheduler::command_task(id, &offer, command));
    framework.launch(&offer, &tasks).await?;
    check_update_order(&mut framework).await?;
    framework.wait_for_state("fails", "TASK_FAILED").await?;

    let mut framework = check_updates_resent(framework, &address).await?;
    check_reconciliation(&mut framework).await?;
    framework
        .call("KILL", json!({"task_id": {"value": "stays"}}))
        .await?;
    framework.wait_for_state("stays", "TASK_KILLED").await?;

    check_suppress(&mut framework).await?;

    // They are ordinary Task objects.
    let tasks = objects::list_tasks(&cluster.client("s1").await?).await?;
    let ours = tasks
        .iter()
        .filter(|task| task.spec.framework == framework.id());
    assert_eq!(ours.count(), 3, "{tasks:?}");

    framework.call("TEARDOWN", Value::Null).await?;
    let after = framework.send_call("REVIVE", Value::Null).await?;
    after.expect_status(400)?;
    cluster.finish();
    Ok(())
}

/// Checks that a heartbeat immediately follows SUBSCRIBED. Some clients handle an event only when
/// the next one starts.
async fn check_first_heartbeat(address: &str, format: MesosWireFormat) -> TestResult<()> {
    let endpoint = MesosEndpoint::scheduler(address, format);
    let info = json!({"user": "root", "name": "greeted"});
    let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
    let mut stream = endpoint.subscribe(&call).await?;
    let first = stream.next().await?;
    let reported = &first["subscribed"];
    assert_eq!(first["type"], "SUBSCRIBED");
    assert_eq!(reported["heartbeat_interval_seconds"], 15.0);
    assert_eq!(reported["master_info"]["version"], "1.11.0");
    assert!(stream.id.is_some());
    assert_eq!(stream.next().await?["type"], "HEARTBEAT");
    let version = http::RawHttpRequest::new("GET", "/version", Vec::new());
    let version = http::round_trip(address, &version)
        .await?
        .expect_status(200)?;
    assert!(
        version.text().contains(r#""version":"1.11.0""#),
        "{}",
        version.text()
    );
    Ok(())
}

/// Checks the offer format for frameworks without newer capabilities: cpus, mem and ports, each
/// with a role.
fn check_legacy_offer(offer: &Value) -> TestResult<()> {
    let resources = offer["resources"].as_array().cloned().unwrap_or_default();
    for name in ["cpus", "mem", "ports"] {
        let found = resources.iter().find(|resource| resource["name"] == name);
        let role = found.map(|resource| &resource["role"]);
        error::ensure(role == Some(&json!("*")), || format!("{name} in {offer}"))?;
    }
    error::ensure(offer.get("allocation_info").is_none(), || offer.to_string())
}

/// A task's next update is sent only after the previous one is acknowledged.
async fn check_update_order(framework: &mut TestScheduler) -> TestResult<()> {
    let first = framework.next_update("ends").await?;
    assert!(!scheduler::is_terminal(&first), "{first}");
    let early = tokio::time::timeout(Duration::from_secs(2), framework.next_update("ends"));
    if let Ok(update) = early.await {
        // The same update may be resent, but no later one may arrive.
        assert_eq!(update?["uuid"], first["uuid"]);
    }
    framework.acknowledge(&first).await?;
    let last = framework.wait_for_state("ends", "TASK_FINISHED").await?;
    assert_eq!(last["agent_id"]["value"], first["agent_id"]["value"]);
    Ok(())
}

/// A resubscribed scheduler gets its unacknowledged updates again, and its old stream is closed.
async fn check_updates_resent(
    mut before: TestScheduler,
    address: &str,
) -> TestResult<TestScheduler> {
    let missed = before.next_update("stays").await?;
    let mut now = before.resubscribe(address).await?;
    assert_eq!(now.id(), before.id());
    let error = before.wait_for_event("the end of the old stream", |event| {
        event["type"] == "ERROR"
    });
    assert_eq!(error.await?["error"]["message"], "Framework failed over");
    let again = now.next_update("stays").await?;
    assert_eq!(again["uuid"], missed["uuid"]);
    now.acknowledge(&again).await?;
    if again["state"] != "TASK_RUNNING" {
        now.wait_for_state("stays", "TASK_RUNNING").await?;
    }
    Ok(now)
}

/// A scheduler that resubscribes right after its acknowledgements does not get their updates again.
pub(crate) fn acknowledged_updates_are_not_resent() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        resubscribe_after_a_burst(&address, &address).await?;
        check_updates_trimmed(&cluster, &address).await?;
        cluster.finish();
        Ok(())
    });
}

/// The last update leaves its task although nothing else writes the task, and the stream stays open.
async fn check_updates_trimmed(cluster: &TestCluster, address: &str) -> TestResult<()> {
    let info = scheduler::framework_info("trimmed", 600.0);
    let mut framework = TestScheduler::start(address, MesosWireFormat::Json, info).await?;
    let offer = crate::executor::large_offer(&mut framework).await?;
    let task = scheduler::command_task("last", &offer, "true");
    framework.launch(&offer, &[task]).await?;
    framework.wait_for_state("last", "TASK_FINISHED").await?;
    let client = cluster.client("s1").await?;
    wait::until("the trim", Duration::from_secs(120), async || {
        let mut tasks = objects::list_tasks(&client).await?.into_iter();
        let task = tasks.find(|task| task.spec.framework.starts_with("trimmed"));
        let updates = task.and_then(|task| task.status).map(|it| it.updates);
        error::ensure(updates == Some(Vec::new()), || format!("{updates:?}"))
    })
    .await
}

/// A server waits this long for another one to store acknowledgements, and may then resend updates.
const HANDOVER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// Acknowledges a burst of updates at one server, and at once resubscribes at the `next`. Returns
/// both subscriptions.
pub(crate) async fn resubscribe_after_a_burst(
    address: &str,
    next: &str,
) -> TestResult<[TestScheduler; 2]> {
    let info = scheduler::framework_info("burst", 600.0);
    let mut before = TestScheduler::start(address, MesosWireFormat::Json, info).await?;
    let offer = crate::executor::large_offer(&mut before).await?;
    let ids: Vec<String> = (0..20).map(|n| format!("t{n}")).collect();
    let tasks = ids.iter().map(|id| {
        let mut task = scheduler::command_task(id, &offer, "true");
        task["resources"] = scheduler::resources(0.01, 32.0);
        task
    });
    before.launch(&offer, &tasks.collect::<Vec<_>>()).await?;
    let mut updates = Vec::new();
    for id in &ids {
        updates.push(before.next_update(id).await?);
    }
    for update in updates.iter().flat_map(|update| [update, update]) {
        before.acknowledge(update).await?;
    }
    let began = tokio::time::Instant::now();
    let mut now = before.resubscribe(next).await?;
    for (id, acknowledged) in ids.iter().zip(&updates) {
        let is_resent = now.next_update(id).await?["uuid"] == acknowledged["uuid"];
        let has_timed_out = next != address && began.elapsed() >= HANDOVER_TIMEOUT;
        assert!(!is_resent || has_timed_out, "{acknowledged}");
    }
    Ok([before, now])
}

async fn check_reconciliation(framework: &mut TestScheduler) -> TestResult<()> {
    framework.call("RECONCILE", json!({"tasks": []})).await?;
    let known = framework.next_update("stays").await?;
    assert_eq!(known["state"], "TASK_RUNNING");
    assert_eq!(known["reason"], "REASON_RECONCILIATION");
    assert!(known["uuid"].is_null(), "{known}");
    let stranger = json!({"tasks": [{"task_id": {"value": "stranger"}}]});
    framework.call("RECONCILE", stranger).await?;
    // Without PARTITION_AWARE, every loss is reported as TASK_LOST.
    assert_eq!(
        framework.next_update("stranger").await?["state"],
        "TASK_LOST"
    );
    Ok(())
}

/// A suppressed framework gets no offers, not even of resources that it declined.
async fn check_suppress(framework: &mut TestScheduler) -> TestResult<()> {
    framework.call("SUPPRESS", Value::Null).await?;
    let mut before = 0;
    while let Some(offer) = framework.offer_within(Duration::from_secs(3)).await? {
        before += 1;
        assert!(before < 5, "it is offered {offer}");
        let filters = json!({"refuse_seconds": 0});
        let decline = json!({"offer_ids": [offer["id"]], "filters": filters});
        framework.call("DECLINE", decline).await?;
    }
    framework.call("REVIVE", Value::Null).await?;
    framework.next_offer().await.map(drop)
}

/// A task group starts and stops atomically.
pub(crate) fn task_group_is_atomic() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("group", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let group = |framework: &TestScheduler, tasks: &[Value]| {
            let executor = json!({
                "type": "DEFAULT",
                "executor_id": {"value": "group"},
                "framework_id": {"value": framework.id()},
                "resources": scheduler::resources(0.1, 32.0),
            });
            let group = json!({"executor": executor, "task_group": {"tasks": tasks}});
            json!({"type": "LAUNCH_GROUP", "launch_group": group})
        };

        let offer = framework.next_offer().await?;
        let mut large = scheduler::command_task("large", &offer, "true");
        large["resources"] = scheduler::resources(1_000.0, 32.0);
        let small = scheduler::command_task("small", &offer, "true");
        let operation = group(&framework, &[small, large]);
        framework.accept(&offer, &[operation]).await?;
        for task in ["small", "large"] {
            assert_eq!(framework.next_update(task).await?["state"], "TASK_ERROR");
        }

        let offer = framework.next_offer().await?;
        let stays = scheduler::command_task("stays", &offer, "sleep 600");
        let fails = scheduler::command_task("fails", &offer, "sleep 1; exit 1");
        let operation = group(&framework, &[stays, fails]);
        framework.accept(&offer, &[operation]).await?;
        framework.wait_for_state("fails", "TASK_FAILED").await?;
        framework.wait_for_state("stays", "TASK_KILLED").await?;
        cluster.finish();
        Ok(())
    });
}

/// Maintenance appears in offers, and as an inverse offer to a framework with a task on the agent.
pub(crate) fn maintenance_is_announced() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("warned", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Protobuf, info).await?;
        let offer = framework.next_offer().await?;
        let task = scheduler::command_task("stays", &offer, "sleep 600");
        framework.launch(&offer, &[task]).await?;
        framework.wait_for_state("stays", "TASK_RUNNING").await?;

        let plan = async |windows: Value| {
            let patch = json!({"spec": {"maintenance": windows}}).to_string();
            cluster
                .stoa(&["patch", "agent/a1", "--type=merge", "-p", &patch])
                .await?
                .ok()
        };
        plan(json!([{"from": "2100-01-01T00:00:00Z"}])).await?;
        let away = json!({"start": {"nanoseconds": 4_102_444_800_000_000_000_i64}});
        let is_warning = |event: &Value| event["type"] == "INVERSE_OFFERS";
        let first = framework
            .wait_for_event("an inverse offer", is_warning)
            .await?;
        let first = &first["inverse_offers"]["inverse_offers"][0];
        assert_eq!(first["agent_id"]["value"], "a1");
        assert_eq!(first["unavailability"], away);
        let has_unavailability = |event: &Value| event["offer"]["unavailability"] == away;
        framework
            .wait_for_event("an offer with the unavailability", has_unavailability)
            .await?;

        let response =
            json!({"inverse_offer_ids": [first["id"]], "filters": {"refuse_seconds": 0}});
        framework.call("DECLINE_INVERSE_OFFERS", response).await?;
        let second = framework
            .wait_for_event("another inverse offer", is_warning)
            .await?;
        plan(json!([])).await?;
        let is_end = |event: &Value| event["type"] == "RESCIND_INVERSE_OFFER";
        let end = framework.wait_for_event("its end", is_end).await?;
        assert_eq!(
            end["rescind_inverse_offer"]["inverse_offer_id"],
            second["inverse_offers"]["inverse_offers"][0]["id"]
        );
        cluster.finish();
        Ok(())
    });
}
