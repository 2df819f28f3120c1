//! Tests task groups in the default executor, which Marathon and the DC/OS SDK call pods.

use serde_json::{Value, json};
use stoa_harness::cluster::TestCluster;
use stoa_harness::mesos::http::{self, RawHttpRequest};
use stoa_harness::mesos::scheduler::{self, TestScheduler, command_task};
use stoa_harness::{TestResult, host};
use stoa_mesos_types::wire::MesosWireFormat;

use crate::executor::large_offer;
use crate::lifecycle::start_small_cluster;
use crate::volumes::{free, held, offer_with, volume};

/// An id that is not a valid object name.
const FRAMEWORK_ID: &str = "Pods";

pub(crate) fn have_a_default_executor() {
    host::run_test(async || {
        let (mut cluster, address) = start_small_cluster().await?;
        let mut info = scheduler::framework_info("pods", 600.0);
        info["id"] = json!({"value": FRAMEWORK_ID});
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Protobuf, info).await?;
        check_lifecycle(&mut cluster, &address, &mut framework).await?;
        check_last_task(&mut framework).await?;
        let agent = cluster.stoa(&["get", "agent/a1", "-o", "json"]).await?;
        if agent.stdout.contains("\"Mounts\"") {
            check_sharing(&mut framework).await?;
            framework.call("TEARDOWN", Value::Null).await?;
            check_volume(&address).await?;
        }
        cluster.finish();
        Ok(())
    });
}

fn executor(id: &str) -> Value {
    let resources = scheduler::resources(0.2, 32.0);
    json!({
        "type": "DEFAULT", "executor_id": {"value": id}, "resources": resources,
        "framework_id": {"value": FRAMEWORK_ID},
    })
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

/// Mounts a path of the executor's sandbox at `in`.
fn with_parent_volume(mut task: Value, path: &str) -> Value {
    let source = json!({"type": "SANDBOX_PATH", "sandbox_path": {"type": "PARENT", "path": path}});
    let volume = json!({"container_path": "in", "mode": "RW", "source": source});
    task["container"] = json!({"type": "MESOS", "volumes": [volume]});
    task
}

/// The tasks share the executor's network, host name and sandbox.
async fn check_sharing(framework: &mut TestScheduler) -> TestResult<()> {
    let mut pod = executor("shared");
    let networks = json!([{"name": "mesos-bridge"}]);
    pod["container"] = json!({"type": "MESOS", "hostname": "pod-0", "network_infos": networks});
    let offer = large_offer(framework).await?;
    let of_host = std::fs::read_link("/proc/self/ns/net")?;
    let task = |id: &str, other: &str| {
        let command = format!(
            "readlink /proc/self/ns/net > in/new.{id} && mv in/new.{id} in/{id} && \
             until test -e in/{other}; do sleep 0.05; done && cmp in/{id} in/{other} && \
             test \"$(cat in/{id})\" != '{}' && test \"$(uname -n)\" = pod-0",
            of_host.display()
        );
        with_parent_volume(command_task(id, &offer, &command), "a/b")
    };
    let mut tasks = [task("left", "right"), task("right", "left")];
    tasks[1]["command"]["user"] = "nobody".into();
    framework.accept(&offer, &[group(&pod, &tasks)]).await?;
    for task in ["left", "right"] {
        framework.wait_for_state(task, "TASK_FINISHED").await?;
    }
    executor_end(framework, "shared").await?;

    pod["container"]["network_infos"][0]["name"] = "no-such-network".into();
    let offer = large_offer(framework).await?;
    let operation = group(&pod, &[command_task("offline", &offer, "true")]);
    framework.accept(&offer, &[operation]).await?;
    let failed = framework.wait_for_state("offline", "TASK_FAILED").await?;
    assert_eq!(failed["reason"], "REASON_CONTAINER_LAUNCH_FAILED");
    let message = failed["message"].as_str().unwrap();
    assert!(message.contains("no-such-network"), "{message}");
    Ok(())
}

/// The executor's persistent volume outlives it, and belongs to the framework's user.
async fn check_volume(address: &str) -> TestResult<()> {
    let mut info = scheduler::framework_info("db", 600.0);
    (info["role"], info["principal"], info["user"]) = ("db".into(), "p".into(), "nobody".into());
    let mut framework = TestScheduler::start(address, MesosWireFormat::Json, info).await?;
    let offer = offer_with(&mut framework, &[free("cpus", 4.0), free("disk", 4_096.0)]).await?;
    let reserve = json!({"type": "RESERVE", "reserve": {"resources": [held("disk", 16.0)]}});
    let create = json!({"type": "CREATE", "create": {"volumes": [volume(16.0)]}});
    framework.accept(&offer, &[reserve, create]).await?;
    let pod =
        json!({"type": "DEFAULT", "executor_id": {"value": "db"}, "resources": [volume(16.0)]});
    for (id, command) in [
        ("write", "echo kept > in/row"),
        ("read", "grep kept in/row"),
    ] {
        let offer = offer_with(&mut framework, &[volume(16.0), free("cpus", 4.0)]).await?;
        let task = with_parent_volume(command_task(id, &offer, command), "data");
        framework.accept(&offer, &[group(&pod, &[task])]).await?;
        framework.wait_for_state(id, "TASK_FINISHED").await?;
    }
    executor_end(&mut framework, "db").await.map(drop)
}
