//! Watches the Volumes and VolumeAttachments that need this agent, and queues work for them.

use std::fmt::Debug;

use client::{Backoff, ListWatchUpdate, ListWatcher, ObjectSource, error_chain};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::{Api, Resource, ResourceExt};
use manifests::csi::{ACTING_AGENT_FIELD, is_held_by_node};
use manifests::kinds::VolumeObject;
use manifests::storage::VOLUME_NAMESPACE;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tracing::debug;

use super::{BACKOFF_MS, CsiVolumes, CsiWork};

impl CsiVolumes {
    /// Runs forever. An agent that has never had a plugin watches nothing.
    pub(super) async fn watch(
        &self,
        client: &kube::Client,
        agent: &str,
        cluster: watch::Receiver<String>,
    ) {
        _ = self
            .plugins
            .subscribe()
            .wait_for(|all| !all.is_empty())
            .await;
        let volumes = self.follow(
            Api::namespaced(client.clone(), VOLUME_NAMESPACE),
            format!("spec.agent={agent}"),
            cluster.clone(),
            |volume: VolumeObject| {
                volume
                    .spec
                    .csi
                    .as_ref()
                    .map(|_| CsiWork::Provision(volume.name_any()))
            },
        );
        let attachments = self.follow(
            Api::all(client.clone()),
            format!("{ACTING_AGENT_FIELD}={agent}"),
            cluster,
            |attachment: VolumeAttachment| {
                let key = attachment.spec.source.persistent_volume_name.clone()?;
                Some(match is_held_by_node(&attachment) {
                    true => CsiWork::Node(key, Some(attachment.name_any())),
                    false => CsiWork::Attach(key, attachment.name_any()),
                })
            },
        );
        tokio::join!(volumes, attachments);
    }

    async fn follow<K>(
        &self,
        api: Api<K>,
        selector: String,
        mut cluster: watch::Receiver<String>,
        work: fn(K) -> Option<CsiWork>,
    ) where
        K: Resource + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    {
        loop {
            let source = ObjectSource::with_field_selector(api.clone(), selector.clone());
            let mut watcher = ListWatcher::new(source, Backoff::exponential(BACKOFF_MS.0, 2_000));
            loop {
                let next = tokio::select! {
                    Ok(()) = cluster.changed() => break,
                    next = watcher.next() => next,
                };
                match next {
                    Ok(ListWatchUpdate::Item(object)) => {
                        work(object).into_iter().for_each(|work| self.queue(work));
                        self.has_changed.notify_waiters();
                    }
                    Ok(
                        ListWatchUpdate::Reset
                        | ListWatchUpdate::Deleted(_)
                        | ListWatchUpdate::Synced(_),
                    ) => {}
                    Err(error) => {
                        debug!(error = %error_chain(&error), "a CSI watch failed; retrying")
                    }
                }
            }
            // The restored cluster may lack the attachments of the volumes that are in use.
            self.keys()
                .into_iter()
                .for_each(|key| self.queue(CsiWork::Node(key, None)));
        }
    }
}
