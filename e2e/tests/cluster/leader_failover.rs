//! Stoa's main job on real processes: a framework accepts an offer of reserved resources, and its
//! task finishes although the leader is killed.

use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use stoa_harness::cluster::READY_TIMEOUT as TIMEOUT;
use stoa_harness::{
    ClusterConfig, TestCluster, TestError, TestResult, connect, host, members, objects, wait,
};
use stoa_manifests::kinds::Offer;
use stoa_manifests::lifecycle::TaskState::{Finished, Running};

/// The reservation takes all CPUs of the agent.
const TEAM: &str = r#"
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: team}, spec: {}}
---
apiVersion: stoa.dev/v1
kind: Reservation
metadata: {name: held}
spec: {pool: team, count: 1, resources: {cpus: "2", mem: 256Mi}}
"#;

#[test]
fn a_task_from_an_offer_finishes_once_although_the_leader_is_killed() {
    host::run_test(async || {
        let config = ClusterConfig::new(3, 1).with_stable_leader();
        let mut cluster = TestCluster::start(config.resources("cpus=2;mem=1Gi")).await?;
        cluster.wait_all_voters().await?;
        cluster
            .stoa_with_stdin(&["apply", "-f", "-", "--wait"], TEAM)
            .await?
            .ok()?;
        let leader = cluster.leader().await?;
        let follower = if leader == "s1" { "s2" } else { "s1" };
        let client = cluster.client(follower).await?;
        objects::create(&client, &objects::external_framework("batch", "team")).await?;

        let dir = cluster.root().to_owned();
        let script = format!(
            "cd '{}'; echo $0 >> starts; until test -e finish; do sleep 0.1; done",
            dir.display()
        );
        launch(&client, "before", &script).await?;
        objects::wait_for_state(&client, "before", Running, TIMEOUT).await?;

        cluster.kill(&leader).await?;
        std::fs::write(dir.join("finish"), "")?;
        wait_until_finished(&client, "before").await?;
        launch(&client, "after", &script).await?;
        wait_until_finished(&client, "after").await?;
        assert_eq!(
            std::fs::read_to_string(dir.join("starts"))?,
            "before\nafter\n"
        );

        cluster.restart(&leader)?;
        let agree = async || members::agreed_state(&client, 3).await;
        wait::until("three equal replicas", TIMEOUT, agree).await?;
        cluster.finish();
        Ok(())
    });
}

/// Accepts an offer with a task that needs the reserved CPUs. An offer can end at any time, so this
/// tries each until the task exists.
async fn launch(client: &Client, name: &str, script: &str) -> TestResult<()> {
    let offers: Api<Offer> = Api::namespaced(client.clone(), objects::NAMESPACE);
    let acceptance = json!({"tasks": [{
        "metadata": {"name": name},
        "spec": {"command": ["sh", "-c", script, name], "resources": {"cpus": "2", "mem": "256Mi"}},
    }]});
    wait::until("an accepted offer", TIMEOUT, async || {
        let mut refusals = Vec::new();
        for offer in offers.list(&ListParams::default()).await? {
            let path = format!("{}/{}/accept", offers.resource_url(), offer.name_any());
            refusals.extend(
                connect::write_json(client, "POST", &path, &acceptance)
                    .await
                    .err(),
            );
        }
        let task = objects::tasks(client).get_opt(name).await?;
        task.map(drop)
            .ok_or_else(|| TestError::new(format!("{refusals:?}")))
    })
    .await
}

async fn wait_until_finished(client: &Client, name: &str) -> TestResult<()> {
    let task = objects::wait_for_state(client, name, Finished, TIMEOUT).await?;
    assert_eq!(task.spec.reservation.as_deref(), Some("default/held"));
    Ok(())
}
