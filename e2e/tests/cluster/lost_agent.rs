//! When an agent misses its heartbeats, its tasks become Unreachable. They get their true state
//! when it returns.

use std::time::Duration;

use harness::{ClusterConfig, TestCluster, error, host, objects, wait};
use kube::Api;
use manifests::kinds::{Agent, AgentPhase};
use manifests::lifecycle::TaskState::{Finished, Running, Unreachable};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_lost_agent_returns_with_its_tasks() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 1)
            .resources("cpus=4;mem=4Gi")
            .server_flags(&["--agent-timeout", "3s"])
            .agent_flags(&["--heartbeat", "500ms"]);
        let mut cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "tenants", 1.0).await?;
        let gate = cluster.root().join("gate");
        let patient = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
        objects::create(&client, &objects::task("ends", "tenants", &patient, "1")).await?;
        objects::create(
            &client,
            &objects::task("stays", "tenants", "sleep 600", "1"),
        )
        .await?;
        let before = objects::wait_for_state(&client, "ends", Running, TIMEOUT).await?;
        objects::wait_for_state(&client, "stays", Running, TIMEOUT).await?;

        cluster.kill("a1").await?;
        let agents: Api<Agent> = Api::all(client.clone());
        wait::until("the agent to be Unreachable", TIMEOUT, async || {
            let phase = agents.get("a1").await?.status.unwrap_or_default().phase;
            error::ensure(phase == AgentPhase::Unreachable, || {
                format!("it is {phase:?}")
            })
        })
        .await?;
        for name in ["ends", "stays"] {
            let task = objects::wait_for_state(&client, name, Unreachable, TIMEOUT).await?;
            let status = task.status.unwrap_or_default();
            assert!(
                status.reason.is_some() && status.message.is_some(),
                "{status:?}"
            );
        }

        // One of the two tasks exits while the agent is away. Both must be reported correctly.
        harness::process::touch(&gate)?;
        cluster.restart("a1")?;
        cluster.wait_agents_ready().await?;
        let after = objects::wait_for_state(&client, "ends", Finished, TIMEOUT).await?;
        objects::wait_for_state(&client, "stays", Running, TIMEOUT).await?;
        let started =
            |task: &manifests::kinds::Task| task.status.as_ref().and_then(|s| s.started_at.clone());
        assert_eq!(started(&before), started(&after), "it was started again");
        cluster.finish();
        Ok(())
    });
}
