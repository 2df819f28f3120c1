//! Chronos's jobs. The messages follow its `MesosTaskBuilder`.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::mesos::scheduler::TestScheduler;
use stoa_mesos_types::wire::MesosWireFormat;

use super::messages::{environment, is_free, scalar, with};

async fn subscribe(address: &str) -> TestResult<(TestScheduler, Value)> {
    let info = json!({
        "name": "chronos", "user": "root", "role": "*", "checkpoint": true, "failover_timeout": 604_800,
        "hostname": "leader", "webui_url": "http://leader:8080",
    });
    let mut chronos = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    let offer = chronos.offer_where(is_free).await?;
    Ok((chronos, offer))
}

/// Chronos reads the job's name, due time and attempt back from the task id.
fn task_id(job: &str) -> String {
    format!("ct:1767225600000:0:{job}:")
}

fn job(name: &str, offer: &Value, command: &str) -> Value {
    let id = task_id(name);
    let variables = [
        ("mesos_task_id", id.as_str()),
        ("MESOS_TASK_ID", &id),
        ("CHRONOS_JOB_NAME", name),
        ("CHRONOS_JOB_OWNER", ""),
    ];
    let amounts = [
        scalar("cpus", 0.1),
        scalar("mem", 128.0),
        scalar("disk", 256.0),
    ];
    json!({
        "name": format!("ChronosTask:{name}"), "task_id": {"value": id}, "agent_id": offer["agent_id"],
        "resources": amounts.map(|own| with(own, &json!({"role": "*"}))),
        "command": {"value": command, "shell": true, "environment": environment(&variables)},
    })
}

/// Chronos retries a job after TASK_FAILED, but not after TASK_KILLED.
pub(super) async fn command_jobs(address: &str) -> TestResult<()> {
    let (mut chronos, offer) = subscribe(address).await?;
    let report = job(
        "Daily Report",
        &offer,
        r#"test "$mesos_task_id" = "$MESOS_TASK_ID""#,
    );
    let mut slow = job("slow", &offer, "sleep 600");
    slow["max_completion_time"] = json!({"nanoseconds": 1_000_000_000});
    chronos
        .launch(&offer, &[report, job("broken", &offer, "exit 3"), slow])
        .await?;
    // It records a job's start only on one of these updates.
    chronos
        .wait_for_state(&task_id("Daily Report"), "TASK_RUNNING")
        .await?;
    chronos
        .wait_for_state(&task_id("Daily Report"), "TASK_FINISHED")
        .await?;
    let broken = chronos
        .wait_for_state(&task_id("broken"), "TASK_FAILED")
        .await?;
    assert!(
        broken["message"].as_str().unwrap().contains('3'),
        "{broken}"
    );
    let slow = chronos
        .wait_for_state(&task_id("slow"), "TASK_FAILED")
        .await?;
    assert_eq!(slow["reason"], "REASON_MAX_COMPLETION_TIME_REACHED");
    chronos.tear_down().await
}

/// A job of each containerizer reads a file of the image and writes to a directory of the host.
pub(super) async fn container_jobs(address: &str, image: &str, output: &Path) -> TestResult<()> {
    fs::create_dir(output)?;
    let (mut chronos, offer) = subscribe(address).await?;
    let docker = json!({"image": image, "network": "HOST", "force_pull_image": false});
    let mesos = json!({"image": {"type": "DOCKER", "docker": {"name": image}, "cached": true}});
    let kinds = [("docker", docker), ("mesos", mesos)];
    let jobs = kinds.clone().map(|(kind, details)| {
        let mut task = job(
            kind,
            &offer,
            "grep -c ^web: /etc/passwd > /out/$CHRONOS_JOB_NAME",
        );
        task["container"] = json!({
            "type": kind.to_uppercase(), kind: details,
            "volumes": [{"container_path": "/out", "host_path": output, "mode": "RW"}],
        });
        task
    });
    chronos.launch(&offer, &jobs).await?;
    for (kind, _) in kinds {
        chronos
            .wait_for_state(&task_id(kind), "TASK_FINISHED")
            .await?;
        assert_eq!(fs::read_to_string(output.join(kind))?, "1\n");
    }
    chronos.tear_down().await
}
