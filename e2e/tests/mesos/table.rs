//! Runs the tables of expected responses against a real server.

use std::path::PathBuf;
use std::time::Duration;

use ::mesos::wire::MesosWireFormat;
use harness::mesos::scheduler::{self, TestScheduler};
use harness::mesos::table::{CallTable, TableContext, change_field};
use harness::{TestCluster, TestResult, error, host, wait};
use kube::Api;
use manifests::kinds::Framework;
use serde_json::{Value, json};

use crate::lifecycle::small;

/// Invalid launches: a change to a valid task (or, with the prefix `accept`, to the call), and the
/// expected state and reason.
const LAUNCHES: [(&str, &str, &str); 12] = [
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
    host::repository().join("e2e/tests/mesos").join(name)
}

pub(crate) fn of_schedulers() {
    host::run_test(async || {
        let (cluster, address) = small().await?;
        let start = async |name: &str| {
            let info = scheduler::framework(name, 600.0);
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
        is_away(&cluster, &left).await?;
        let fixture = TableContext::new(&address, "/api/v1/scheduler")
            .with("framework", own.id())
            .with("stream", own.stream_id())
            .with("other", other.id())
            .with("away", &left)
            .with("ended", ended.id());
        holds("scheduler.txt", &fixture).await?;
        let fixture = TableContext::new(&address, "/api/v1/operator");
        holds("operator.txt", &fixture).await?;
        cluster.finish();
        Ok(())
    });
}

async fn holds(name: &str, context: &TableContext) -> TestResult<()> {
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
async fn is_away(cluster: &TestCluster, framework: &str) -> TestResult<()> {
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
pub(crate) fn of_launches() {
    host::run_test(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("launches", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.offer().await?;
        let task = scheduler::command("runs", &offer, "sleep 600");
        framework.launch(&offer, &[task]).await?;
        framework.until("runs", "TASK_RUNNING").await?;

        let mut faults = Vec::new();
        for (number, (change, state, reason)) in LAUNCHES.into_iter().enumerate() {
            let found = launched(&mut framework, &format!("task-{number}"), change).await?;
            if found["state"] != state || found["reason"] != reason {
                faults.push(format!("{change}: not {state} {reason}, but {found}"));
            }
        }
        error::ensure(faults.is_empty(), || faults.join("\n"))?;
        // The running task was not affected.
        framework
            .call("KILL", json!({"task_id": {"value": "runs"}}))
            .await?;
        framework.until("runs", "TASK_KILLED").await?;
        cluster.finish();
        Ok(())
    });
}

/// Launches a task with one change and returns its first status update.
async fn launched(framework: &mut TestScheduler, id: &str, change: &str) -> TestResult<Value> {
    let offer = framework.offer().await?;
    let mut task = scheduler::command(id, &offer, "true");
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
    let status = framework.update(&id).await?;
    framework.acknowledge(&status).await?;
    Ok(status)
}
