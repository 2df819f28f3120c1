//! The fault sequence that every system goes through while its client writes.

use super::client::SystemClient;
use super::stateful_sets::{self, SystemMember};
use super::{retry, stoa};
use crate::multi_host::cluster::{AGENTS, MultiHostCluster, SERVERS};
use crate::{TestResult, error};

/// Injects the faults, and reads all acknowledged records before and after a restart of the whole
/// cluster. Returns a summary.
pub(super) async fn run(
    cluster: &mut MultiHostCluster,
    client: &SystemClient,
) -> TestResult<String> {
    let members = stateful_sets::wait_ready(cluster).await?;
    let prepare = async || client.call(&members[0].name, "prepare").await;
    retry("the system to be prepared", prepare).await?;
    tokio::select! {
        outcome = Box::pin(inject(cluster, client, &members)) => outcome?,
        never = client.keep_writing(&members) => match never {},
    }
    client.read_back(&members).await?;
    Box::pin(restart_cluster(cluster)).await?;
    client.read_back(&members).await?;
    Ok(format!(
        "{}; all were read in each of {} Pods, also after a restart of the whole cluster",
        client.progress(),
        members.len()
    ))
}

async fn inject(
    cluster: &mut MultiHostCluster,
    client: &SystemClient,
    members: &[SystemMember],
) -> TestResult<()> {
    recover(cluster, client, "deployed").await?;

    // The first Pod of each StatefulSet, which includes a primary and a NameNode.
    for first in members.iter().filter(|member| member.name.ends_with("-0")) {
        stoa(cluster, &["delete", "pod", &first.name]).await?;
        recover(cluster, client, &format!("{} deleted", first.name)).await?;
    }

    let agent = &members[0].agent;
    cluster.kill(agent).await?;
    client.wait_for_write().await?;
    cluster.restart(agent)?;
    cluster.wait_agents_ready().await?;
    recover(
        cluster,
        client,
        &format!("agent {agent} killed and restarted"),
    )
    .await?;

    let leader = cluster.leader().await?;
    cluster.kill(&leader).await?;
    client.wait_for_write().await?;
    cluster.restart(&leader)?;
    cluster.wait_server_ready(&leader).await?;
    recover(
        cluster,
        client,
        &format!("leader {leader} killed and restarted"),
    )
    .await?;

    let before = stateful_sets::wait_ready(cluster).await?;
    stoa(cluster, &["rollout", "restart", "statefulsets"]).await?;
    let after = recover(cluster, client, "rolling update").await?;
    let is_kept = |old: &&SystemMember| after.iter().any(|new| new.uid == old.uid);
    let kept = before.iter().find(is_kept);
    error::ensure(kept.is_none(), || format!("the update kept {kept:?}"))
}

/// Waits until all Pods are ready and the system takes writes, and returns the Pods.
async fn recover(
    cluster: &MultiHostCluster,
    client: &SystemClient,
    step: &str,
) -> TestResult<Vec<SystemMember>> {
    let members = stateful_sets::wait_ready(cluster).await;
    let members = members.map_err(|e| e.context(step))?;
    client.wait_for_write().await.map_err(|e| e.context(step))?;
    eprintln!("  {step}: {}", client.progress());
    Ok(members)
}

/// Stops all Pods, agents and servers, starts them, and waits until every container runs again.
async fn restart_cluster(cluster: &mut MultiHostCluster) -> TestResult<()> {
    let before = stateful_sets::wait_ready(cluster).await?;
    for node in AGENTS.into_iter().chain(SERVERS) {
        cluster.stop(node).await?;
    }
    for node in SERVERS.into_iter().chain(AGENTS) {
        cluster.restart(node)?;
    }
    // Until its agent reports, a Pod has the status from before the stop.
    retry("every container to start again", async || {
        let after = stateful_sets::ready_members(cluster).await?;
        let kept = after.iter().find(|member| before.contains(member));
        error::ensure(kept.is_none(), || format!("{kept:?} has not restarted"))
    })
    .await
}
