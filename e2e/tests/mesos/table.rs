//! Runs the tables of expected responses against a real server.

use std::path::PathBuf;
use std::time::Duration;

use kube::Api;
use serde_json::{Value, json};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::mesos::table::{CallTable, TableContext, change_field};
use stoa_harness::{TestCluster, TestResult, error, host, wait};
use stoa_manifests::kinds::Framework;
use stoa_mesos_types::wire::MesosWireFormat;

use crate::lifecycle::start_small_cluster;

/// Invalid launches: a change to a valid task (or, with the prefix `accept`, to the call), and the
/// expected state and reason.
const INVALID_LAUNCHES: [(&str, &str, &str); 12] = [
    (
        "accept .offer_ids.0.value=nothing",
        "TASK_LOST",
        "REASON_INVALID_OFFERS",
    ),
    ("accept .offer_ids=[]", "TASK_LOST", "REASON_INVALID_OFFERS"),
    (
        ".agent_id.value=another",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    ("-.command", "TASK_ERROR", "REASON_TASK_INVALID"),
    (
        ".executor={\"executor_id\": {\"value\": \"E\"}, \"command\": {\"value\": \"true\"}}",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    (
        ".resources.0.scalar.value=1000",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    (
        ".resources.0.scalar.value=-1",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    (
        ".resources.0.name=bananas",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    (
        ".resources.0.role=another",
        "TASK_ERROR",
        "REASON_TASK_INVALID",
    ),
    (".task_id.value=a/b", "TASK_ERROR", "REASON_TASK_INVALID"),
    (".task_id.value=..", "TASK_ERROR", "REASON_TASK_INVALID"),
    (".task_id.value=runs", "TASK_ERROR", "REASON_TASK_INVALID"),
];

fn file(name: &str) -> PathBuf {
    host::repository_root().join("e2e/tests/mesos").join(name)
}

pub(crate) fn scheduler_responses_match_mesos() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let start = async |name: &str| {
            let info = scheduler::framework_info(name, 600.0);
            TestScheduler::start(&address, MesosWireFormat::Json, info).await
        };
        let (own, other, away) = (
            start("own").await?,
            start("other").await?,
            start("away").await?,
        );
        let mut ended = start("ended").await?;
        ended.call("TEARDOWN", Value::Null).await?;
        let left = away.id().to_owned();
        drop(away);
        wait_disconnected(&cluster, &left).await?;
        let fixture = TableContext::new(&address, "/api/v1/scheduler")
            .with_variable("framework", own.id())
            .with_variable("stream", own.stream_id())
            .with_variable("other", other.id())
            .with_variable("away", &left)
            .with_variable("ended", ended.id());
        check_table("scheduler.txt", &fixture).await?;
        let fixture = TableContext::new(&address, "/api/v1/operator");
        check_table("operator.txt", &fixture).await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_table(name: &str, context: &TableContext) -> TestResult<()> {
    let faults = CallTable::read(&file(name))?.run(context).await?;
    error::ensure(faults.is_empty(), || {
        format!(
            "{} lines of {name} fail:\n{}",
            faults.len(),
            faults.join("\n")
        )
    })
}

/// Waits until the server has noticed that the stream is closed.
async fn wait_disconnected(cluster: &TestCluster, framework: &str) -> TestResult<()> {
    let frameworks: Api<Framework> = Api::default_namespaced(cluster.client("s1").await?);
    wait::until(
        "the server to notice",
        Duration::from_secs(30),
        async || {
            let status = frameworks.get(framework).await?.status.unwrap_or_default();
            let connected = status
                .connection
                .is_some_and(|connection| connection.connected);
            error::ensure(!connected, || {
                "the framework counts as connected".to_owned()
            })
        },
    )
    .await
}

/// An invalid launch is accepted, and a status update reports the problem.
pub(crate) fn invalid_launches_are_reported() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("launches", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.next_offer().await?;
        let task = scheduler::command_task("runs", &offer, "sleep 600");
        framework.launch(&offer, &[task]).await?;
        framework.wait_for_state("runs", "TASK_RUNNING").await?;

        let mut faults = Vec::new();
        for (number, (change, state, reason)) in INVALID_LAUNCHES.into_iter().enumerate() {
            let found =
                launch_with_change(&mut framework, &format!("task-{number}"), change).await?;
            if found["state"] != state || found["reason"] != reason {
                faults.push(format!("{change}: not {state} {reason}, but {found}"));
            }
        }
        error::ensure(faults.is_empty(), || faults.join("\n"))?;
        // The running task was not affected.
        framework
            .call("KILL", json!({"task_id": {"value": "runs"}}))
            .await?;
        framework.wait_for_state("runs", "TASK_KILLED").await?;
        cluster.finish();
        Ok(())
    });
}

/// Launches a task with one change and returns its first status update.
async fn launch_with_change(
    framework: &mut TestScheduler,
    id: &str,
    change: &str,
) -> TestResult<Value> {
    let offer = framework.next_offer().await?;
    let mut task = scheduler::command_task(id, &offer, "true");
    if !change.starts_with("accept") {
        change_field(&mut task, change)?;
    }
    let id = task["task_id"]["value"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    let launch = json!({"type": "LAUNCH", "launch": {"task_infos": [task]}});
    let mut accept = json!({"offer_ids": [offer["id"]], "operations": [launch], "filters": {"refuse_seconds": 0}});
    if let Some(change) = change.strip_prefix("accept ") {
        change_field(&mut accept, change)?;
        let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0}});
        framework.call("ACCEPT", accept).await?;
        framework.call("DECLINE", decline).await?;
    } else {
        framework.call("ACCEPT", accept).await?;
    }
    let status = framework.next_update(&id).await?;
    framework.acknowledge(&status).await?;
    Ok(status)
}
