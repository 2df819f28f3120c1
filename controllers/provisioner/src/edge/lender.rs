//! `Lender`: another cluster, Stoa or Kubernetes, in which agents run as Pods.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Client, ResourceExt};
use stoa_client::{Api, ApiRequestError};
use stoa_manifests::explain::Cause;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::agent_group::HostProvisioning;

use super::hosts::in_time;
use crate::lent_pod::{GROUP_UID_LABEL, lent_host};
use crate::message::LentHost;

/// Interval at which a deleted Pod is looked for.
const DELETION_POLL: Duration = Duration::from_millis(500);

/// A tenant's namespace in another cluster.
#[derive(Debug)]
pub struct Lender {
    pods: Api<Pod>,
    tasks: Api<Task>,
    pub(super) template: Pod,
}

impl Lender {
    /// `template` is from [`agent_pod_template`](crate::agent_pod_template).
    #[must_use]
    pub fn new(client: &Client, namespace: &str, template: Pod) -> Self {
        Self {
            pods: Api::namespaced(client.clone(), namespace),
            tasks: Api::namespaced(client.clone(), namespace),
            template,
        }
    }

    pub(super) async fn create(&self, pod: &Pod) -> Result<(), ApiRequestError> {
        in_time(self.pods.create(&PostParams::default(), pod))
            .await
            .map(drop)
    }

    /// Deletes the group's Pod of this name, and waits until it is gone.
    pub(super) async fn delete(&self, name: &str, group_uid: &str) -> Result<(), ApiRequestError> {
        while let Some(pod) = in_time(self.pods.get_opt(name)).await? {
            if pod
                .labels()
                .get(GROUP_UID_LABEL)
                .is_none_or(|uid| uid != group_uid)
            {
                break;
            }
            if pod.metadata.deletion_timestamp.is_none() {
                match in_time(self.pods.delete(name, &DeleteParams::default())).await {
                    Err(error) if !error.is_not_found() => return Err(error),
                    Ok(()) | Err(_) => {}
                }
            }
            tokio::time::sleep(DELETION_POLL).await;
        }
        Ok(())
    }

    /// Lists the group's Pods.
    pub(super) async fn list(
        &self,
        group_uid: &str,
    ) -> Result<BTreeMap<String, LentHost>, ApiRequestError> {
        let selector = ListParams::default().labels(&format!("{GROUP_UID_LABEL}={group_uid}"));
        let pods = in_time(self.pods.list(&selector)).await?.items;
        let mut hosts: BTreeMap<_, _> = pods
            .iter()
            .map(|pod| (pod.name_any(), lent_host(pod)))
            .collect();
        let mut unplaced = hosts.iter_mut().filter_map(|(name, host)| match host {
            LentHost::Waiting(Some(reason), _) => Some((name, reason)),
            LentHost::Waiting(None, _) | LentHost::Running | LentHost::Ended(_) => None,
        });
        if let Some((name, reason)) = unplaced.next()
            && self.is_at_limit(name).await
        {
            std::iter::once(reason)
                .chain(unplaced.map(|(_, reason)| reason))
                .for_each(|reason| *reason = HostProvisioning::LENDER_AT_LIMIT);
        }
        Ok(hosts)
    }

    /// Whether a limit blocks the Pod. Its Task says so, and Kubernetes has none.
    async fn is_at_limit(&self, name: &str) -> bool {
        let task = in_time(self.tasks.get(name)).await.ok();
        let waiting = task.and_then(|task| task.status?.waiting);
        waiting.is_some_and(|waiting| {
            waiting
                .refusals
                .iter()
                .any(|refusal| refusal.cause.category() == Cause::QuotaLimit)
        })
    }
}
