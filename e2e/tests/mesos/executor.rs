//! Tasks in an executor of the framework's own: `e2e::mesos::executor`, which an agent starts.

use ::mesos::wire::Format;
use e2e::mesos::executor::{base64, text};
use e2e::mesos::scheduler::{self, Scheduler};
use e2e::{Outcome, machine};
use serde_json::{Value, json};

use crate::life::small;

/// Id of the executor.
const ID: &str = "own";

pub(crate) fn runs_tasks_and_talks() {
    machine::alone(async || {
        let (mut cluster, address) = small().await?;
        for format in [Format::Json, Format::Protobuf] {
            works(&address, format).await?;
        }
        // The agent starts again under a task; what was reported meanwhile is told.
        let info = scheduler::framework("restart", 600.0);
        let mut framework = Scheduler::start(&address, Format::Json, info).await?;
        launch(&mut framework, Format::Json, &[("stays", "stay")]).await?;
        framework.until("stays", "TASK_RUNNING").await?;
        cluster.kill("a1").await?;
        cluster.restart("a1")?;
        cluster.agents_ready().await?;
        framework
            .call("KILL", json!({"task_id": {"value": "stays"}}))
            .await?;
        framework.until("stays", "TASK_KILLED").await?;
        framework.call("TEARDOWN", Value::Null).await?;
        cluster.finish();
        Ok(())
    });
}

async fn works(address: &str, format: Format) -> Outcome<()> {
    let info = scheduler::framework("executor", 600.0);
    let mut framework = Scheduler::start(address, format, info).await?;
    let tasks = [("ends", "end"), ("fails", "fail"), ("stays", "stay")];
    let agent = launch(&mut framework, format, &tasks).await?;
    framework.until("ends", "TASK_FINISHED").await?;
    framework.until("fails", "TASK_FAILED").await?;
    let running = framework.until("stays", "TASK_RUNNING").await?;
    assert_eq!(running["executor_id"]["value"], ID);
    assert_eq!(running["source"], "SOURCE_EXECUTOR");

    let data = base64("grüß dich".as_bytes());
    let message = json!({"agent_id": agent, "executor_id": {"value": ID}, "data": data});
    framework.call("MESSAGE", message).await?;
    assert_eq!(heard(&mut framework).await?, "heard: grüß dich");

    framework
        .call("KILL", json!({"task_id": {"value": "stays"}}))
        .await?;
    framework.until("stays", "TASK_KILLED").await?;
    framework.call("TEARDOWN", Value::Null).await
}

/// The next message of an executor.
async fn heard(framework: &mut Scheduler) -> Outcome<String> {
    let message = framework.event("a message", |event| event["type"] == "MESSAGE");
    Ok(text(&message.await?["message"]["data"]))
}

/// An offer of at least half a CPU. While the previous framework ends, its resources are offered in pieces.
async fn large_offer(framework: &mut Scheduler) -> Outcome<Value> {
    let is_large =
        |one: &Value| one["name"] == "cpus" && one["scalar"]["value"].as_f64() >= Some(0.5);
    loop {
        let offer = framework.offer().await?;
        if offer["resources"].as_array().unwrap().iter().any(is_large) {
            return Ok(offer);
        }
        let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0.1}});
        framework.call("DECLINE", decline).await?;
    }
}

/// Launches tasks with these data in one executor; answers the agent's id.
async fn launch(
    framework: &mut Scheduler,
    format: Format,
    tasks: &[(&str, &str)],
) -> Outcome<Value> {
    let program = machine::own_binary()?.display().to_string();
    let flag = match format {
        Format::Json => "",
        Format::Protobuf => " --protobuf",
    };
    let executor = json!({
        "executor_id": {"value": ID},
        "command": {"value": format!("exec '{program}' mesos-executor{flag}")},
        "resources": scheduler::resources(0.1, 64.0),
    });
    let offer = large_offer(framework).await?;
    let tasks: Vec<_> = tasks
        .iter()
        .map(|(id, data)| {
            let mut task = scheduler::bare(id, &offer);
            task["executor"] = executor.clone();
            task["data"] = base64(data.as_bytes()).into();
            task
        })
        .collect();
    framework.launch(&offer, &tasks).await?;
    Ok(offer["agent_id"].clone())
}

/// The agent's answers to wrong calls, as the executor finds them.
pub(crate) fn is_answered_as_by_mesos() {
    machine::alone(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("table", 600.0);
        let mut framework = Scheduler::start(&address, Format::Json, info).await?;
        let table = machine::repository().join("e2e/tests/mesos/executor.txt");
        let data = format!("table {}", table.display());
        launch(&mut framework, Format::Json, &[("table", &data)]).await?;
        framework.until("table", "TASK_FINISHED").await?;
        // Its own good MESSAGE comes first.
        let mut said = heard(&mut framework).await?;
        while said == "hello" {
            said = heard(&mut framework).await?;
        }
        assert_eq!(said, "", "these lines of {} do not hold", table.display());
        cluster.finish();
        Ok(())
    });
}
