//! Singularity's workers and services. The messages follow its `SingularityMesosTaskBuilder` and
//! `SingularityMesosSchedulerClient`.

use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::mesos::scheduler::TestScheduler;
use stoa_mesos_types::wire::MesosWireFormat;

use super::messages::{
    environment, expect_page, first_port, is_free, kill, port, scalar, update_where,
};

/// Singularity always subscribes with the id from its configuration, and never tears itself down.
async fn subscribe(address: &str) -> TestResult<TestScheduler> {
    let info = json!({
        "id": {"value": "Singularity"}, "name": "Singularity", "user": "root", "checkpoint": true,
        "failover_timeout": 604_800, "hostname": "leader", "webui_url": "http://leader:7099/singularity/ui",
    });
    let singularity = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    assert_eq!(singularity.id(), "Singularity");
    Ok(singularity)
}

fn task(id: &str, offer: &Value, command: &Value) -> Value {
    let number = first_port(offer).unwrap();
    let variables = [
        ("TASK_ID", id),
        ("INSTANCE_NO", "1"),
        ("PORT", &number.to_string()),
    ];
    let mut task = json!({
        "name": "request", "task_id": {"value": id}, "agent_id": offer["agent_id"], "labels": {},
        "resources": [port(number), scalar("cpus", 0.1), scalar("mem", 64.0), scalar("disk", 0.0)],
        "command": command,
    });
    task["command"]["environment"] = environment(&variables);
    task
}

/// A worker survives a restart of the scheduler, which then reconciles it.
pub(super) async fn worker(address: &str) -> TestResult<()> {
    let mut singularity = subscribe(address).await?;
    let offer = singularity.offer_where(is_free).await?;
    let id = "Mailer-v1-1767225600000-1-127.0.0.1-DEFAULT";
    let command = json!({"value": "sleep", "arguments": ["sleep", "600"], "shell": false});
    singularity
        .launch(&offer, &[task(id, &offer, &command)])
        .await?;
    let running = singularity.wait_for_state(id, "TASK_RUNNING").await?;

    drop(singularity);
    let mut singularity = subscribe(address).await?;
    let named = [id, "forgotten"]
        .map(|id| json!({"task_id": {"value": id}, "agent_id": offer["agent_id"]}));
    singularity
        .call("RECONCILE", json!({"tasks": named}))
        .await?;
    let is_response = |status: &Value| status["reason"] == "REASON_RECONCILIATION";
    let current = update_where(&mut singularity, id, is_response).await?;
    assert_eq!(current["state"], "TASK_RUNNING");
    singularity.wait_for_state("forgotten", "TASK_LOST").await?;
    // Its task history is ordered by the timestamps of the updates.
    let killed = kill(&mut singularity, id).await?;
    let seconds = [&running, &current, &killed].map(|status| status["timestamp"].as_f64().unwrap());
    assert!(
        seconds.is_sorted_by(|earlier, later| earlier < later),
        "{seconds:?}"
    );
    Ok(())
}

/// Singularity checks a service's health itself, at the offer's host name and the mapped port.
pub(super) async fn docker_service(address: &str, image: &str) -> TestResult<()> {
    let mut singularity = subscribe(address).await?;
    let offer = singularity.offer_where(is_free).await?;
    let (id, number) = (
        "Web-v1-1767225600000-1-127.0.0.1-DEFAULT",
        first_port(&offer).unwrap(),
    );
    // Without a command, the arguments go to the image's entry point.
    let script = "cd /tmp && echo $TASK_ID > index.html && exec httpd -f -p $PORT";
    let mut task = task(
        id,
        &offer,
        &json!({"shell": false, "arguments": ["sh", "-c", script]}),
    );
    task["container"] = json!({"type": "DOCKER", "docker": {
        "image": image, "network": "BRIDGE", "privileged": false, "force_pull_image": false,
        "port_mappings": [{"host_port": number, "container_port": number}],
    }});
    singularity.launch(&offer, &[task]).await?;
    singularity.wait_for_state(id, "TASK_RUNNING").await?;
    expect_page(&offer, number, id).await?;
    let policy = json!({"grace_period": {"nanoseconds": 500_000_000}});
    singularity
        .call(
            "KILL",
            json!({"task_id": {"value": id}, "kill_policy": policy}),
        )
        .await?;
    singularity
        .wait_for_state(id, "TASK_KILLED")
        .await
        .map(drop)
}
