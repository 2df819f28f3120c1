//! Tenant isolation. Namespace A is full of a marker and keeps changing, while an administrator of
//! namespace B tries every route, on the leader and on a follower. No response may contain the
//! marker, and nothing in A may change.
//!
//! Routes come from discovery and from the servers' route tables. A new kind is covered
//! automatically, or the test fails until it has a sample.

mod add_ons;
mod agent;
mod agent_groups;
mod api;
mod bills;
mod claims;
mod console;
mod histories;
mod host_search;
mod mesos;
mod network;
mod pools;
mod tenant;
mod transport;
mod uploads;
mod variables;
mod workloads;

use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::{TestResult, error, host};

use self::tenant::IsolationTenant;
use crate::console_sign_in;

const A: &str = "team-a";
const B: &str = "team-b";

/// A string that only A's objects contain. B never sends it, so no response can echo it.
const MARKER: &str = "marker-of-a";

/// A string in B's objects, which shows that B's requests work.
const MARKER_OF_B: &str = "marker-of-b";

#[test]
fn tenant_cannot_read_or_change_another_tenant() {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 1)
            .with_stable_leader()
            .with_mesos()
            .server_flags(&console_sign_in::FLAGS)
            .resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(plan).await?;
        let leader = cluster.leader().await?;
        let mut followers = cluster.server_names().into_iter();
        let follower = followers.find(|name| *name != leader).unwrap();
        let admin = cluster.client(&leader).await?;
        let resources = api::discover(&admin).await?;
        let a = IsolationTenant::populate(&admin, &resources, A, MARKER).await?;
        let b = IsolationTenant::populate(&admin, &resources, B, MARKER_OF_B).await?;
        let framework = mesos::subscribe(&cluster.mesos_address(&leader)?, &a).await?;
        mesos::populate_storage(&cluster.mesos_address(&follower)?, &a).await?;
        let task_of_a = agent::launch(&admin, &a, MARKER).await?;
        let requests = api::requests(&admin, &resources).await?;
        let before = a.snapshot(&admin, &resources).await?;
        let attempts = async {
            for server in [&leader, &follower] {
                let client = transport::IsolationClient::new(&cluster, server, &b.token).await?;
                api::send_all(&client, &requests).await?;
                mesos::send_all(&cluster.mesos_address(server)?, &b, &framework.id).await?;
            }
            // A session passes the same checks as its token, so a sample of the requests is enough.
            let client = transport::IsolationClient::new(&cluster, &follower, &b.token).await?;
            let client = client.with_session(&cluster, &follower).await?;
            let sample: Vec<_> = requests.iter().step_by(7).cloned().collect();
            api::send_all(&client, &sample).await?;
            Box::pin(console::check(&admin, &client)).await?;
            Box::pin(agent::send_all(&admin, &b, &task_of_a)).await
        };
        let changes = futures::future::try_join(a.update_forever(&admin), b.update_forever(&admin));
        tokio::select! {
            outcome = attempts => outcome,
            outcome = changes => outcome.map(drop),
        }?;
        let after = a.snapshot(&admin, &resources).await?;
        let differs = before
            .iter()
            .find(|(key, old)| after.get(*key) != Some(old));
        error::ensure(before == after, || {
            let now = differs.map(|(key, _)| after.get(key));
            format!(
                "A has changed: {differs:?} is now {now:?}, among {:?}",
                after.keys()
            )
        })?;
        let client = transport::IsolationClient::new(&cluster, &leader, &b.token).await?;
        Box::pin(variables::check(&admin, &client)).await?;
        workloads::check_templates(&admin, &client).await?;
        Box::pin(claims::check(&admin, &client)).await?;
        Box::pin(histories::check(&admin, &client)).await?;
        Box::pin(uploads::check(&admin, &client)).await?;
        Box::pin(bills::check(&admin, &client)).await?;
        agent::check_images(&client).await?;
        Box::pin(network::check(&cluster, &admin, &client)).await?;
        Box::pin(agent_groups::check(&admin, &client)).await?;
        Box::pin(pools::check(&admin, &client)).await?;
        Box::pin(add_ons::check(&admin, &b, &client)).await?;
        cluster.finish();
        Ok(())
    });
}

/// Fails if a response holds A's marker.
fn check_no_marker(request: &impl std::fmt::Debug, response: &str) -> TestResult<()> {
    error::ensure(!response.contains(MARKER), || {
        format!("{request:?} discloses A: {response}")
    })
}
