//! Stops and restarts a single-host cluster. Tasks that should run are restarted, and tasks that a
//! user stopped are not.

use std::path::Path;
use std::time::Duration;

use kube::Client;
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{TestResult, connect, error, host, objects, process, wait};
use stoa_manifests::kinds::{RestartPolicy, Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState::{Killed, Running};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn tasks_resume_after_a_cluster_restart() {
    host::run_test(async || {
        let dir = tempfile::Builder::new()
            .prefix("stoa-e2e-night-")
            .tempdir()?;
        let outcome = stop_and_restart(dir.path()).await;
        process::kill_leftovers(dir.path());
        outcome
    });
}

async fn stop_and_restart(dir: &Path) -> TestResult<()> {
    // Directory names may contain spaces.
    let data = dir.join("My Projects/stoa");
    let args = ["up", "--agent-resources", "cpus=4;mem=4Gi", "--data-dir"];
    let mut up = TestProcess::start(ProcessSpec {
        program: host::stoa_binary()?,
        args: args
            .iter()
            .map(Into::into)
            .chain([data.clone().into()])
            .collect(),
        log: dir.join("up.log"),
    })?;
    let client = wait_ready(&mut up, &data).await?;
    objects::create_tenant(&client, "tenant", 1.0).await?;
    let policies = [
        ("service", RestartPolicy::Always),
        ("job", RestartPolicy::OnFailure),
        ("once", RestartPolicy::Never),
        ("unwanted", RestartPolicy::Always),
    ];
    for (name, policy) in policies {
        // Exits with 0 on SIGTERM, like a well-behaved service.
        let script = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
        let mut task = objects::task(name, "tenant", script, "0.1");
        task.spec.restart_policy = policy;
        task.spec.killed = false;
        objects::create(&client, &task).await?;
        objects::wait_for_state(&client, name, Running, TIMEOUT).await?;
    }
    let request = serde_json::json!({ "spec": { "killed": true } });
    let patch = kube::api::Patch::Merge(&request);
    let tasks = objects::tasks(&client);
    tasks
        .patch("unwanted", &kube::api::PatchParams::default(), &patch)
        .await?;
    let over = wait_terminal(&client, "unwanted").await?;

    assert_eq!(up.stop().await?, Some(0), "{}", process::tail(up.log(), 20));
    up.restart(None)?;
    let client = wait_ready(&mut up, &data).await?;
    for name in ["service", "job"] {
        let task = objects::wait_for_state(&client, name, Running, TIMEOUT).await?;
        assert_eq!(status(&task).attempt, 1, "{name}");
    }
    let once = status(&objects::wait_for_state(&client, "once", Killed, TIMEOUT).await?);
    assert_eq!(once.reason.as_deref(), Some("AgentStopped"), "{once:?}");
    let complete = once.conditions.iter().find(|c| c.kind == "Complete");
    assert_eq!(complete.map(|c| &*c.status), Some("False"), "{once:?}");
    let unwanted = status(&objects::tasks(&client).get("unwanted").await?);
    assert_eq!(
        (unwanted.state, unwanted.attempt),
        (over.state, over.attempt)
    );
    up.stop().await?;
    Ok(())
}

async fn wait_ready(up: &mut TestProcess, data: &Path) -> TestResult<Client> {
    wait::until("the cluster to be ready", TIMEOUT, async || {
        up.ensure_alive()?;
        let client = connect::from_kubeconfig(&data.join("kubeconfig")).await?;
        let agents: kube::Api<stoa_manifests::kinds::Agent> = kube::Api::all(client.clone());
        let agent = agents.get("a1").await?;
        let phase = agent.status.unwrap_or_default().phase;
        let ready = phase == stoa_manifests::kinds::AgentPhase::Ready;
        error::ensure(ready, || format!("agent a1 is {phase:?}"))?;
        Ok(client)
    })
    .await
}

async fn wait_terminal(client: &Client, name: &str) -> TestResult<TaskStatus> {
    wait::until(&format!("the end of {name}"), TIMEOUT, async || {
        let status = status(&objects::tasks(client).get(name).await?);
        error::ensure(status.state.is_terminal(), || format!("{status:?}"))?;
        Ok(status)
    })
    .await
}

fn status(task: &Task) -> TaskStatus {
    task.status.clone().unwrap_or_default()
}
