//! When an agent misses its heartbeats, its tasks become Unreachable. They get their true state
//! when it returns.

use std::time::Duration;

use kube::Api;
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, problems, wait};
use stoa_manifests::kinds::recovery::RecoveryState;
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_manifests::lifecycle::TaskState::{Finished, Running, Unreachable};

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

        problems::expect(&client, "Unreachable: agent/a1", Listed).await?;
        problems::expect(&client, "Unreachable: task/stays", Listed).await?;
        let states: Api<RecoveryState> = Api::all(client.clone());
        restart_during_hold(&mut cluster, &states).await?;

        // One of the two tasks exits while the agent is away. Both must be reported correctly.
        stoa_harness::process::touch(&gate)?;
        cluster.restart("a1")?;
        cluster.wait_agents_ready().await?;
        let after = objects::wait_for_state(&client, "ends", Finished, TIMEOUT).await?;
        objects::wait_for_state(&client, "stays", Running, TIMEOUT).await?;
        problems::expect(&client, "Unreachable", Gone).await?;
        let started = |task: &stoa_manifests::kinds::Task| {
            task.status.as_ref().and_then(|s| s.started_at.clone())
        };
        assert_eq!(started(&before), started(&after), "it was started again");
        wait::until("the hold to end", TIMEOUT, async || {
            let hold = states.get("cluster").await?.status.unwrap_or_default().hold;
            error::ensure(hold.is_none(), || format!("{hold:?}"))
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}

/// The hold outlives the leader, which takes a lost record of its last run for an outage.
async fn restart_during_hold(
    cluster: &mut TestCluster,
    states: &Api<RecoveryState>,
) -> TestResult<()> {
    let before = states
        .get("cluster")
        .await?
        .status
        .unwrap_or_default()
        .outages;
    cluster.kill("s1").await?;
    std::fs::write(cluster.data_dir("s1").join("store/leader-seen"), "").unwrap();
    cluster.restart("s1")?;
    wait::until("the outage to be stored", TIMEOUT, async || {
        let status = states.get("cluster").await?.status.unwrap_or_default();
        let is_stored = status
            .outages
            .iter()
            .any(|one| one.from.is_none() && !before.contains(one));
        error::ensure(is_stored, || format!("{status:?}"))
    })
    .await?;
    // Only the list has read the Agents, and so knows that none of them was refused.
    let cause = "more than half of the agents became unreachable together";
    for (args, expected) in [
        (&["why"][..], "suggests a power cut or a network partition"),
        (&["why", "recovery/cluster"], cause),
        (&["why", "task/stays"], cause),
    ] {
        let text = cluster.stoa(args).await?.stdout;
        assert!(text.contains(expected), "{args:?}: {text}");
    }
    Ok(())
}
