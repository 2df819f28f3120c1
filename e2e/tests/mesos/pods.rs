//! Tests task groups in the default executor, which Marathon and the DC/OS SDK call pods.

use ::mesos::wire::MesosWireFormat;
use harness::cluster::TestCluster;
use harness::mesos::http::{self, RawHttpRequest};
use harness::mesos::scheduler::{self, TestScheduler, command_task};
use harness::{TestResult, host};
use serde_json::{Value, json};

use crate::executor::large_offer;
use crate::lifecycle::start_small_cluster;

pub(crate) fn have_a_default_executor() {
    host::run_test(async || {
        let (mut cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("pods", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Protobuf, info).await?;
        check_lifecycle(&mut cluster, &address, &mut framework).await?;
        check_last_task(&mut framework).await?;
        cluster.finish();
        Ok(())
    });
}

fn executor(id: &str) -> Value {
    let resources = scheduler::resources(0.2, 32.0);
    json!({"type": "DEFAULT", "executor_id": {"value": id}, "resources": resources})
}

fn group(executor: &Value, tasks: &[Value]) -> Value {
    let group = json!({"executor": executor, "task_group": {"tasks": tasks}});
    json!({"type": "LAUNCH_GROUP", "launch_group": group})
}

/// Waits for the end of an executor, and returns the FAILURE event that reports it.
async fn executor_end(framework: &mut TestScheduler, id: &str) -> TestResult<Value> {
    let is_end = |event: &Value| event["failure"]["executor_id"]["value"] == id;
    framework.wait_for_event("its end", is_end).await
}

/// The executor is charged and named, takes a later group, outlives the agent, and ends on SHUTDOWN.
async fn check_lifecycle(
    cluster: &mut TestCluster,
    address: &str,
    framework: &mut TestScheduler,
) -> TestResult<()> {
    let (pod, offer) = (executor("pod"), large_offer(framework).await?);
    let one = command_task("one", &offer, "sleep 600");
    framework.accept(&offer, &[group(&pod, &[one])]).await?;
    let one = framework.wait_for_state("one", "TASK_RUNNING").await?;
    assert_eq!(one["executor_id"], pod["executor_id"]);
    let parent = &one["container_status"]["container_id"]["parent"];
    assert!(parent["value"].is_string(), "{one}");

    let offer = large_offer(framework).await?;
    assert_eq!(offer["executor_ids"], json!([pod["executor_id"]]));
    let mut two = command_task("two", &offer, "sleep 600");
    two["executor"] = pod.clone();
    framework.accept(&offer, &[group(&pod, &[two])]).await?;
    let two = framework.wait_for_state("two", "TASK_RUNNING").await?;
    assert_eq!(&two["container_status"]["container_id"]["parent"], parent);

    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    cluster.wait_agents_ready().await?;
    let state =
        http::round_trip(address, &RawHttpRequest::new("GET", "/state", Vec::new())).await?;
    let state: Value = serde_json::from_slice(&state.body)?;
    assert_eq!(state["slaves"][0]["used_resources"]["mem"], 96.0);
    assert_eq!(state["frameworks"][0]["executors"][0]["executor_id"], "pod");
    assert_eq!(state["frameworks"][0]["tasks"][0]["executor_id"], "pod");

    let shutdown = json!({"executor_id": pod["executor_id"], "agent_id": offer["agent_id"]});
    framework.call("SHUTDOWN", shutdown).await?;
    for task in ["one", "two"] {
        framework.wait_for_state(task, "TASK_KILLED").await?;
    }
    executor_end(framework, "pod").await.map(drop)
}

/// The executor ends with its last task, and its id can be used again at once.
async fn check_last_task(framework: &mut TestScheduler) -> TestResult<()> {
    for task in ["first", "second"] {
        let offer = large_offer(framework).await?;
        let operation = group(&executor("brief"), &[command_task(task, &offer, "true")]);
        framework.accept(&offer, &[operation]).await?;
        framework.wait_for_state(task, "TASK_FINISHED").await?;
    }
    executor_end(framework, "brief").await?;
    executor_end(framework, "brief").await.map(drop)
}
