//! Tests ids and roles, TEARDOWN, lost agents, addresses, fault domains, offer constraints and
//! metrics, on one cluster.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::mesos::http::{self, RawHttpRequest};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};
use stoa_mesos_types::wire::MesosWireFormat::Protobuf;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An agent in the server's region, and one in another region.
const AGENTS: [(&str, &str); 2] = [("near", "region=home"), ("far", "region=abroad")];

/// Enough frameworks that some see their own end in a watch before TEARDOWN returns.
const TEARDOWNS: usize = 12;

pub(crate) fn details_match_mesos() {
    host::run_test(async || {
        let flags = ["--mesos-domain", "home/a", "--agent-timeout", "8s"];
        let config = ClusterConfig::new(1, 0).with_mesos().server_flags(&flags);
        let mut cluster = TestCluster::start(config).await?;
        for (name, region) in AGENTS {
            let advertise = if name == "far" {
                "localhost"
            } else {
                "127.0.0.1"
            };
            let flags = [
                ["--attribute", region],
                ["--attribute", "zone=a"],
                ["--advertise", advertise],
                ["--heartbeat", "1s"],
                ["--resources", "cpus=2;mem=1Gi"],
            ];
            cluster.add_agent(name, flags.as_flattened())?;
        }
        cluster.wait_agents_ready().await?;
        let address = cluster.mesos_address("s1")?;

        check_constraints(&address).await?;
        let (watcher, running) = run_in_other_region(&address).await?;
        cluster.kill("far").await?;
        // These run while the agent's timeout elapses.
        check_ids_and_roles(&address).await?;
        check_teardown(&address).await?;
        check_loss(watcher, &running).await?;
        check_metrics(&address).await?;
        cluster.finish();
        Ok(())
    });
}

async fn page(address: &str, path: &str) -> TestResult<Value> {
    let response = http::round_trip(address, &RawHttpRequest::new("GET", path, Vec::new())).await?;
    Ok(serde_json::from_str(&response.expect_status(200)?.text())?)
}

fn info(capabilities: &[&str]) -> Value {
    let mut info = scheduler::framework_info("protocol", 600.0);
    info["capabilities"] = capabilities
        .iter()
        .map(|own| json!({"type": own}))
        .collect();
    info
}

/// Each framework must get offers of one agent only. It declines them with a short filter, so that
/// an offer of the other agent would come between them.
async fn check_constraints(address: &str) -> TestResult<()> {
    let aware = ["REGION_AWARE"];
    for (capabilities, predicate, agent) in [
        (
            &aware[..],
            json!({"text_equals": {"value": "localhost"}}),
            "far",
        ),
        (
            &aware[..],
            json!({"text_matches": {"regex": r"127(\.\d+){3}|local"}}),
            "near",
        ),
        (
            &aware[..],
            json!({"text_not_matches": {"regex": r"[\d.]+"}}),
            "far",
        ),
        (&[][..], json!({"exists": {}}), "near"),
    ] {
        let constraint =
            json!({"selector": {"pseudoattribute_type": "HOSTNAME"}, "predicate": predicate});
        let groups = json!({"groups": [{"attribute_constraints": [constraint]}]});
        let message = json!({
            "framework_info": info(capabilities), "offer_constraints": {"role_constraints": {"*": groups}},
        });
        let mut framework = TestScheduler::subscribe(address, Protobuf, message).await?;
        for _ in 0..2 {
            let offer = framework.next_offer().await?;
            assert_eq!(offer["agent_id"]["value"], agent, "{predicate}");
            let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0.1}});
            framework.call("DECLINE", decline).await?;
        }
        framework.tear_down().await?;
    }
    Ok(())
}

/// Returns a framework that holds no offers, and the TASK_RUNNING of its task on the agent `far`.
async fn run_in_other_region(address: &str) -> TestResult<(TestScheduler, Value)> {
    let info = info(&["REGION_AWARE", "PARTITION_AWARE"]);
    let mut framework = TestScheduler::start(address, Protobuf, info).await?;
    let domain =
        |region| json!({"fault_domain": {"region": {"name": region}, "zone": {"name": "a"}}});
    assert_eq!(
        framework.subscribed["master_info"]["domain"],
        domain("home")
    );
    let offer = framework
        .offer_where(|offer| offer["domain"] == domain("abroad"))
        .await?;
    let task = scheduler::command_task("web", &offer, "sleep 600");
    framework.launch(&offer, &[task]).await?;
    let running = framework.wait_for_state("web", "TASK_RUNNING").await?;
    let ip = "/container_status/network_infos/0/ip_addresses/0/ip_address";
    assert_eq!(running.pointer(ip), Some(&json!("127.0.0.1")), "{running}");
    wait::until("/tasks to show the address", TIMEOUT, async || {
        let shown = &page(address, "/tasks").await?["tasks"][0]["statuses"][0];
        error::ensure(shown.pointer(ip) == running.pointer(ip), || {
            shown.to_string()
        })
    })
    .await?;
    // Subscribing again rescinds the outstanding offers.
    let message = json!({"framework_info": framework.info(), "suppressed_roles": ["*"]});
    Ok((
        TestScheduler::subscribe(address, Protobuf, message).await?,
        running,
    ))
}

async fn check_ids_and_roles(address: &str) -> TestResult<()> {
    let long = "L".repeat(255);
    let spellings = [
        ("Team_A", "Team_A"),
        ("team-a", "team-a"),
        ("a.b", "a.b"),
        (&long, "a/b"),
    ];
    for (id, role) in spellings {
        let mut info = info(&["MULTI_ROLE"]);
        (info["id"], info["roles"]) = (json!({"value": id}), json!([role]));
        let mut framework = TestScheduler::start(address, Protobuf, info).await?;
        let offer = framework.next_offer().await?;
        assert_eq!(framework.id(), id);
        assert_eq!(offer["framework_id"]["value"], id);
        assert_eq!(offer["allocation_info"]["role"], role);
        let command = format!("test \"$MESOS_FRAMEWORK_ID\" = {id}");
        let executor = json!({
            "type": "DEFAULT", "executor_id": {"value": "e"}, "framework_id": {"value": id},
            "resources": scheduler::resources(0.1, 32.0),
        });
        let tasks = json!({"tasks": [scheduler::command_task("t", &offer, &command)]});
        let group = json!({"type": "LAUNCH_GROUP", "launch_group": {"executor": executor, "task_group": tasks}});
        framework.accept(&offer, &[group]).await?;
        framework.wait_for_state("t", "TASK_FINISHED").await?;
        wait::until("/frameworks to show the task", TIMEOUT, async || {
            let shown = page(address, &format!("/frameworks?framework_id={id}")).await?;
            let task = &shown["frameworks"][0]["completed_tasks"][0];
            error::ensure(task["framework_id"] == id && task["role"] == role, || {
                shown.to_string()
            })
        })
        .await?;
        framework.tear_down().await?;
    }
    wait::until("/roles to show every spelling", TIMEOUT, async || {
        let shown = page(address, "/roles").await?;
        let has = |role| {
            shown["roles"]
                .as_array()
                .unwrap()
                .iter()
                .any(|own| own["name"] == role)
        };
        error::ensure(spellings.iter().all(|(_, role)| has(*role)), || {
            shown.to_string()
        })
    })
    .await
}

async fn check_teardown(address: &str) -> TestResult<()> {
    let each = (0..TEARDOWNS).map(async |_| {
        TestScheduler::start(address, Protobuf, info(&[]))
            .await?
            .tear_down()
            .await
    });
    futures::future::try_join_all(each).await.map(drop)
}

async fn check_loss(mut framework: TestScheduler, running: &Value) -> TestResult<()> {
    let lost = framework.wait_for_state("web", "TASK_UNREACHABLE").await?;
    let seconds = |status: &Value| status["timestamp"].as_f64().unwrap();
    assert!(seconds(&lost) > seconds(running) + 5.0, "{lost}");
    let since_s = lost["unreachable_time"]["nanoseconds"].as_f64().unwrap() / 1.0e9;
    assert!((since_s - seconds(&lost)).abs() < 0.001, "{lost}");
    assert_eq!(lost["reason"], "REASON_AGENT_REMOVED");
    let failure = framework.wait_for_event("FAILURE", |event| event["type"] == "FAILURE");
    assert_eq!(
        failure.await?["failure"],
        json!({"agent_id": {"value": "far"}})
    );
    framework.call("RECONCILE", json!({"tasks": []})).await?;
    let again = framework.next_update("web").await?;
    assert_eq!(again["unreachable_time"], lost["unreachable_time"]);
    Ok(())
}

async fn check_metrics(address: &str) -> TestResult<()> {
    let metrics = page(address, "/metrics/snapshot").await?;
    for (name, wanted) in [
        ("master/messages_launch_tasks", 5.0),
        ("master/messages_reconcile_tasks", 1.0),
        ("master/messages_unregister_framework", 20.0),
        ("master/slave_removals/reason_unhealthy", 1.0),
    ] {
        assert_eq!(metrics[name], wanted, "{name}");
    }
    Ok(())
}
