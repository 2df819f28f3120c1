//! Waits until the agents that `up` started are ready.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::DeserializeOwned;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_manifests::wire::HeartbeatAges;
use tokio::time::Instant;

use super::plan::LocalClusterPlan;
use crate::cluster::{CliRequest, ClusterConnection};

/// Agents send a heartbeat every 4 s. One that has missed two is not ready, long before its phase
/// says so.
const HEARTBEAT_AGE_MAX_MS: u64 = 10_000;

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Returns the planned agents that are still not ready after the timeout.
pub(super) async fn wait_until_ready(
    cluster: &ClusterConnection,
    plan: &LocalClusterPlan,
    timeout: Duration,
) -> BTreeSet<String> {
    let deadline = Instant::now() + timeout;
    let all: BTreeSet<String> = plan.agents.iter().map(|agent| agent.name.clone()).collect();
    let mut missing = all.clone();
    while !missing.is_empty() {
        let ready = ready_agents(cluster).await;
        missing = all.difference(&ready).cloned().collect();
        if Instant::now() > deadline {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    missing
}

/// Returns the agents that are Ready and have just sent a heartbeat to the current leader. The phase
/// alone may be left over from the cluster's previous run.
pub(super) async fn ready_agents(cluster: &ClusterConnection) -> BTreeSet<String> {
    let with_heartbeat: Option<HeartbeatAges> =
        try_get(cluster, "/apis/stoa.dev/v1/heartbeats").await;
    let with_heartbeat: BTreeSet<String> = with_heartbeat
        .into_iter()
        .flat_map(|ages| ages.items)
        .filter(|age| age.age_ms < HEARTBEAT_AGE_MAX_MS)
        .map(|age| age.agent)
        .collect();
    let agents: Option<kube::core::ObjectList<Agent>> =
        try_get(cluster, "/apis/stoa.dev/v1/agents").await;
    let agents = agents.into_iter().flat_map(|list| list.items);
    let phase = |agent: &Agent| agent.status.as_ref().map(|status| status.phase);
    agents
        .filter(|agent| phase(agent) == Some(AgentPhase::Ready))
        .filter_map(|agent| agent.metadata.name)
        .filter(|name| with_heartbeat.contains(name))
        .collect()
}

/// Whether the first agent reports that it cannot enforce CPU or memory limits.
pub(super) async fn lack_limits(cluster: &ClusterConnection, plan: &LocalClusterPlan) -> bool {
    let Some(first) = plan.agents.first() else {
        return false;
    };
    let path = format!("/apis/stoa.dev/v1/agents/{}", first.name);
    let status = try_get::<Agent>(cluster, &path)
        .await
        .and_then(|it| it.status);
    status.is_some_and(|it| {
        it.not_enforced
            .iter()
            .any(|note| stoa_agent::is_about_limits(note))
    })
}

/// Returns `None` on any error, e.g. while there is no leader.
pub(super) async fn try_get<T: DeserializeOwned>(
    cluster: &ClusterConnection,
    path: &str,
) -> Option<T> {
    let response = cluster.send(CliRequest::get(path)).await.ok()?;
    codec::from_value(&response.value).ok()
}
