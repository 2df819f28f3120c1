//! The overview of a follower shows what the real scheduler and agent have written.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::{connect, error, host, objects, wait};

#[test]
fn overview_shows_use_shares_and_the_reason_to_wait() {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 1)
            .with_stable_leader()
            .resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(plan).await?;
        let leader = cluster.leader().await?;
        let mut servers = cluster.server_names().into_iter();
        let follower = servers.find(|name| *name != leader).unwrap();
        let client = cluster.client(&follower).await?;
        objects::create_tenant(&client, "team", 1.0).await?;
        for (name, cpus) in [("fits", "1"), ("huge", "5")] {
            objects::create(&client, &objects::task(name, "team", "sleep 600", cpus)).await?;
        }
        let expected = json!({
            "agent": ["a1", "Ready", 1, 1.0, 4.0, 16, 4096, 0, 0],
            "pool": [0.25, 1.0, 1, 1],
            "tasks": {"Pending": 1, "Running": 1},
            "waiting": ["TooLarge", [{"namespace": "default", "name": "huge"}]],
            "leaders": 1,
            "hasEvents": true,
        });
        wait::until("the overview", Duration::from_secs(60), async || {
            let all = connect::get_json(&client, "/apis/stoa.dev/v1/overview").await?;
            let items = |section: &str| all[section].as_array().into_iter().flatten();
            let pool = items("pools").find(|pool| pool["name"] == "team");
            let (pool, waiting) = (pool.unwrap_or(&Value::Null), &all["waiting"][0]);
            let found = json!({
                "agent": all["agents"]["changed"][0],
                "pool": [pool["share"], pool["entitlement"], pool["running"], pool["waiting"]],
                "tasks": all["tasks"],
                "waiting": [waiting["reason"], waiting["examples"]],
                "leaders": items("replicas").filter(|one| one["role"] == "Leader").count(),
                "hasEvents": items("events").count() > 0,
            });
            error::ensure(found == expected, || found.to_string())
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}
