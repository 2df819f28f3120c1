//! Bad input gets a clear error, changes nothing and does not affect other clients.

mod garbage;
mod identity;
mod typed;
mod wire;

use std::time::Duration;

use kube::Client;
use serde_json::Value;
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, connect, error, host, members, objects, wait,
};
use tokio::time::Instant;

/// Every collection that could have changed.
const COLLECTIONS: [&str; 9] = [
    "/api/v1/namespaces",
    "/api/v1/events",
    "/api/v1/configmaps",
    "/apis/stoa.dev/v1/resourcepools",
    "/apis/stoa.dev/v1/frameworks",
    "/apis/stoa.dev/v1/tasks",
    "/apis/stoa.dev/v1/taskgroups",
    "/apis/stoa.dev/v1/reservations",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
];

const RECOVERY_STATE: &str = "/apis/stoa.dev/v1/recoverystates/cluster";

/// The collections and the revision.
#[derive(Debug, PartialEq)]
struct Contents {
    revision: Option<u64>,
    /// A server that a busy host stalls for seconds records an outage here.
    recovery_state: String,
    lists: Vec<Value>,
}

async fn contents(client: &Client) -> TestResult<Contents> {
    let members = members::list(client).await?;
    let mut lists = Vec::new();
    for path in COLLECTIONS {
        let mut list: Value = serde_json::from_str(&connect::get_text(client, path).await?)?;
        lists.push(list["items"].take());
    }
    Ok(Contents {
        revision: members[0].revision,
        recovery_state: connect::get_text(client, RECOVERY_STATE).await?,
        lists,
    })
}

/// Waits until the controllers have stopped writing.
async fn wait_until_idle(client: &Client) -> TestResult<Contents> {
    let read = async || contents(client).await;
    let mut before = wait::until("the controllers to start", Duration::from_secs(60), read).await?;
    let mut since = Instant::now();
    wait::until(
        "the cluster to be at rest",
        Duration::from_secs(60),
        async || {
            let now = contents(client).await?;
            if now != before {
                (before, since) = (now, Instant::now());
            }
            // This outlasts the slowest periodic status write (one second), also on a busy host.
            let quiet = since.elapsed();
            error::ensure(quiet.as_secs() >= 6, || format!("unchanged for {quiet:?}"))
        },
    )
    .await?;
    Ok(before)
}

#[test]
fn bad_input_is_refused_and_changes_nothing() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "honest", 1.0).await?;
        let task = objects::task("waits", "honest", "true", "1");
        objects::create(&client, &task).await?;
        let before = wait_until_idle(&client).await?;

        wire::check_rejected(&client).await?;
        typed::check_rejected(&cluster).await?;
        identity::check_rejected(&cluster).await?;
        garbage::check_server_survives(&cluster).await?;

        let after = contents(&client).await?;
        assert_eq!(before.lists, after.lists);
        if before.recovery_state == after.recovery_state {
            assert_eq!(before.revision, after.revision);
        }
        // A valid write still succeeds.
        objects::create(&client, &objects::task("after", "honest", "true", "1")).await?;
        cluster.finish();
        Ok(())
    });
}
