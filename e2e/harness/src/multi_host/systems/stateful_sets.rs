//! Waits for the StatefulSets of an example, and lists their Pods.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use super::retry;
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestResult, error};

/// A ready Pod. It changes when the Pod is replaced or its container restarts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SystemMember {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) agent: String,
    restarts: i32,
}

/// Waits for [`ready_members`].
pub(super) async fn wait_ready(cluster: &MultiHostCluster) -> TestResult<Vec<SystemMember>> {
    retry("the StatefulSets", async || ready_members(cluster).await).await
}

/// Returns the Pods if every StatefulSet is rolled out and all its Pods are ready.
pub(super) async fn ready_members(cluster: &MultiHostCluster) -> TestResult<Vec<SystemMember>> {
    let (_, client) = cluster.any_ready_server().await?;
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), "default");
    let mut expected = 0;
    for set in sets.list(&ListParams::default()).await? {
        let name = set.name_any();
        let (replicas, status) = (set.spec.unwrap_or_default().replicas, set.status);
        let status = status.unwrap_or_default();
        let counts = [status.updated_replicas, status.available_replicas];
        let is_current = status.observed_generation == set.metadata.generation;
        error::ensure(is_current && counts == [replicas; 2], || {
            format!("{name}: {status:?}")
        })?;
        expected += usize::try_from(replicas.unwrap_or_default())?;
    }
    // A StatefulSet's status lags behind a deletion.
    let pods: Api<Pod> = Api::namespaced(client, "default");
    let pods = pods.list(&ListParams::default()).await?;
    let members: Vec<_> = pods.into_iter().filter_map(ready_member).collect();
    error::ensure(members.len() == expected, || {
        format!("only these are ready: {members:?}")
    })?;
    Ok(members)
}

fn ready_member(pod: Pod) -> Option<SystemMember> {
    let container = pod.status?.container_statuses?.pop()?;
    let is_ready = container.ready && pod.metadata.deletion_timestamp.is_none();
    is_ready.then_some(SystemMember {
        name: pod.metadata.name?,
        uid: pod.metadata.uid?,
        agent: pod.spec?.node_name?,
        restarts: container.restart_count,
    })
}
