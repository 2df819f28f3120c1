//! Loses every server and restores a snapshot while the agent keeps running, so the agent is ahead
//! of the restored cluster. Every task must keep its real outcome, and none may run twice.

use std::time::Duration;

use kube::Api;
use kube::api::DeleteParams;
use stoa_harness::{ClusterConfig, TestCluster, host, objects, process, wait};
use stoa_manifests::kinds::{Agent, Task};
use stoa_manifests::lifecycle::TaskState::{Finished, Pending, Running};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn agents_report_changes_since_the_snapshot_after_a_restore() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 1)
            .resources("cpus=4;mem=4Gi")
            .server_flags(&["--agent-timeout", "20s"])
            .agent_flags(&["--heartbeat", "500ms"]);
        let mut cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "tenants", 1.0).await?;
        let gate = cluster.root().join("gate");
        let runs = cluster.root().join("runs");
        let until_open = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
        // Each run appends a line, which exposes a duplicate run.
        let counted = |name: &str, then: &str| format!("echo {name} >> {}; {then}", runs.display());
        let task = |name: &str, then: &str, cpus: &str| {
            objects::task(name, "tenants", &counted(name, then), cpus)
        };
        for (name, then) in [("stays", "sleep 600"), ("ends", until_open.as_str())] {
            objects::create(&client, &task(name, then, "1")).await?;
            objects::wait_for_state(&client, name, Running, TIMEOUT).await?;
        }
        // These two stay pending until the first task finishes.
        objects::create(&client, &task("begins", "sleep 600", "2.5")).await?;
        objects::wait_for_state(&client, "begins", Pending, TIMEOUT).await?;
        let snapshot = cluster.root().join("backup.stoa");
        let file = snapshot.display().to_string();
        cluster.stoa(&["snapshot", "save", &file]).await?.ok()?;

        // Changes that are not in the snapshot.
        process::touch(&gate)?;
        objects::wait_for_state(&client, "ends", Finished, TIMEOUT).await?;
        objects::wait_for_state(&client, "begins", Running, TIMEOUT).await?;
        objects::create(&client, &task("newer", "sleep 600", "0.1")).await?;
        objects::wait_for_state(&client, "newer", Running, TIMEOUT).await?;

        cluster.kill("s1").await?;
        cluster.restore("s1", &snapshot).await?;
        cluster.wait_servers_ready().await?;
        let client = cluster.client("s1").await?;
        objects::wait_for_state(&client, "ends", Finished, TIMEOUT).await?;
        objects::wait_for_state(&client, "begins", Running, TIMEOUT).await?;
        objects::wait_for_state(&client, "stays", Running, TIMEOUT).await?;
        wait::until("an event about the unknown task", TIMEOUT, async || {
            let events = cluster.stoa(&["events"]).await?.ok()?;
            stoa_harness::error::ensure(events.contains("default/newer"), || events)
        })
        .await?;
        let agents: Api<Agent> = Api::all(client.clone());
        let reported = agents.get("a1").await?.status.unwrap_or_default().cluster;
        assert!(
            reported.is_some(),
            "the agent has reported which cluster it serves"
        );

        // Tasks unknown to the cluster have been stopped, so capacity is free again. A deletion
        // does not hang.
        objects::create(&client, &task("after", "true", "0.5")).await?;
        objects::wait_for_state(&client, "after", Finished, TIMEOUT).await?;
        let tasks: Api<Task> = objects::tasks(&client);
        for name in ["stays", "ends", "begins"] {
            tasks.delete(name, &DeleteParams::default()).await?;
        }
        wait::until("all deleted tasks to be gone", TIMEOUT, async || {
            let left = objects::list_tasks(&client).await?.len();
            stoa_harness::error::ensure(left == 1, || format!("{left} are left"))
        })
        .await?;
        let mut lines: Vec<String> = std::fs::read_to_string(&runs)?
            .lines()
            .map(str::to_owned)
            .collect();
        lines.sort();
        assert_eq!(lines, ["after", "begins", "ends", "newer", "stays"]);
        cluster.finish();
        Ok(())
    });
}
