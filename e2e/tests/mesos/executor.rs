//! Tests tasks on a custom executor: `stoa_harness::mesos::executor`, started by an agent.

use serde_json::{Value, json};
use stoa_harness::mesos::executor::{base64, decode_text};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestResult, host};
use stoa_mesos_types::wire::MesosWireFormat;

use crate::lifecycle::start_small_cluster;

/// Id of the executor.
const ID: &str = "own";

pub(crate) fn runs_tasks_and_exchanges_messages() {
    host::run_test(async || {
        let (mut cluster, address) = start_small_cluster().await?;
        for format in [MesosWireFormat::Json, MesosWireFormat::Protobuf] {
            check_executor(&address, format).await?;
        }
        // The agent restarts while a task runs. Updates from that time must still be delivered.
        let info = scheduler::framework_info("restart", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        launch(&mut framework, MesosWireFormat::Json, &[("stays", "stay")]).await?;
        framework.wait_for_state("stays", "TASK_RUNNING").await?;
        let name = stoa_mesos_types::names::task(framework.id(), "stays");
        let logs = cluster.stoa(&["logs", &name]).await?;
        assert!(logs.stderr.contains("custom executor"), "{}", logs.stderr);
        assert_eq!(logs.ok()?, "starting\n");
        cluster.kill("a1").await?;
        cluster.restart("a1")?;
        cluster.wait_agents_ready().await?;
        framework
            .call("KILL", json!({"task_id": {"value": "stays"}}))
            .await?;
        framework.wait_for_state("stays", "TASK_KILLED").await?;
        framework.call("TEARDOWN", Value::Null).await?;
        cluster.finish();
        Ok(())
    });
}

/// The executor sends no token, as pymesos does not.
pub(crate) fn is_recognised_on_its_own_network() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let agent = cluster.stoa(&["get", "agent/a1", "-o", "json"]).await?;
        let mut executor = executor_info(MesosWireFormat::Json)?;
        if agent.stdout.contains("\"Mounts\"") {
            let networks = json!([{"name": "mesos-bridge"}]);
            executor["container"] = json!({"type": "MESOS", "network_infos": networks});
        }
        let info = scheduler::framework_info("bridged", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        launch_on(&mut framework, &executor, &[("ends", "end")]).await?;
        framework.wait_for_state("ends", "TASK_FINISHED").await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_executor(address: &str, format: MesosWireFormat) -> TestResult<()> {
    let info = scheduler::framework_info("executor", 600.0);
    let mut framework = TestScheduler::start(address, format, info).await?;
    let tasks = [("ends", "end"), ("fails", "fail"), ("stays", "stay")];
    let agent = launch(&mut framework, format, &tasks).await?;
    framework.wait_for_state("ends", "TASK_FINISHED").await?;
    framework.wait_for_state("fails", "TASK_FAILED").await?;
    let running = framework.wait_for_state("stays", "TASK_RUNNING").await?;
    assert_eq!(running["executor_id"]["value"], ID);
    assert_eq!(running["source"], "SOURCE_EXECUTOR");

    let data = base64("grüß dich".as_bytes());
    let message = json!({"agent_id": agent, "executor_id": {"value": ID}, "data": data});
    framework.call("MESSAGE", message).await?;
    assert_eq!(next_message(&mut framework).await?, "heard: grüß dich");

    framework
        .call("KILL", json!({"task_id": {"value": "stays"}}))
        .await?;
    framework.wait_for_state("stays", "TASK_KILLED").await?;
    framework.call("TEARDOWN", Value::Null).await
}

/// Returns the executor's next framework message.
async fn next_message(framework: &mut TestScheduler) -> TestResult<String> {
    let message = framework.wait_for_event("a message", |event| event["type"] == "MESSAGE");
    Ok(decode_text(&message.await?["message"]["data"]))
}

/// An offer of at least half a CPU. While the previous framework ends, its resources are offered in pieces.
pub(crate) async fn large_offer(framework: &mut TestScheduler) -> TestResult<Value> {
    let is_large =
        |one: &Value| one["name"] == "cpus" && one["scalar"]["value"].as_f64() >= Some(0.5);
    loop {
        let offer = framework.next_offer().await?;
        if offer["resources"].as_array().unwrap().iter().any(is_large) {
            return Ok(offer);
        }
        let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0.1}});
        framework.call("DECLINE", decline).await?;
    }
}

/// Launches tasks with these `data` values on one executor, and returns the agent's ID.
async fn launch(
    framework: &mut TestScheduler,
    format: MesosWireFormat,
    tasks: &[(&str, &str)],
) -> TestResult<Value> {
    launch_on(framework, &executor_info(format)?, tasks).await
}

fn executor_info(format: MesosWireFormat) -> TestResult<Value> {
    let program = host::e2e_binary()?.display().to_string();
    let flag = match format {
        MesosWireFormat::Json => "",
        MesosWireFormat::Protobuf => " --protobuf",
    };
    Ok(json!({
        "executor_id": {"value": ID},
        "command": {"value": format!("echo starting; exec '{program}' mesos-executor{flag}")},
        "resources": scheduler::resources(0.1, 64.0),
    }))
}

async fn launch_on(
    framework: &mut TestScheduler,
    executor: &Value,
    tasks: &[(&str, &str)],
) -> TestResult<Value> {
    let offer = large_offer(framework).await?;
    let tasks: Vec<_> = tasks
        .iter()
        .map(|(id, data)| {
            let mut task = scheduler::base_task(id, &offer);
            task["executor"] = executor.clone();
            task["data"] = base64(data.as_bytes()).into();
            task
        })
        .collect();
    framework.launch(&offer, &tasks).await?;
    Ok(offer["agent_id"].clone())
}

/// Checks the agent's responses to invalid executor calls.
pub(crate) fn gets_the_same_responses_as_from_mesos() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("table", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let table = host::repository_root().join("e2e/tests/mesos/executor.txt");
        let data = format!("table {}", table.display());
        launch(&mut framework, MesosWireFormat::Json, &[("table", &data)]).await?;
        framework.wait_for_state("table", "TASK_FINISHED").await?;
        // The table's valid MESSAGE call arrives first.
        let mut said = next_message(&mut framework).await?;
        while said == "hello" {
            said = next_message(&mut framework).await?;
        }
        assert_eq!(said, "", "these lines of {} fail", table.display());
        cluster.finish();
        Ok(())
    });
}
