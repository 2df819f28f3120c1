//! Watches the Volumes and VolumeAttachments that need this agent, and queues work for them.

use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher};
use stoa_manifests::csi::{ACTING_AGENT_FIELD, is_held_by_node};
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::storage::VOLUME_NAMESPACE;
use tokio::sync::watch;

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
        let backoff = Backoff::exponential(BACKOFF_MS.0, 2_000);
        let own = format!("spec.agent={agent}");
        let volumes = self.follow(
            ObjectWatcher::selected(client, Some(VOLUME_NAMESPACE), &own, backoff),
            cluster.clone(),
            |volume: VolumeObject| {
                volume
                    .spec
                    .csi
                    .as_ref()
                    .map(|_| CsiWork::Provision(volume.name_any()))
            },
        );
        let own = format!("{ACTING_AGENT_FIELD}={agent}");
        let attachments = self.follow(
            ObjectWatcher::selected(client, None, &own, backoff),
            cluster,
            |attachment: VolumeAttachment| {
                let key = attachment.spec.source.persistent_volume_name.clone()?;
                Some(if is_held_by_node(&attachment) {
                    CsiWork::Node(key, Some(attachment.name_any()))
                } else {
                    CsiWork::Attach(key, attachment.name_any())
                })
            },
        );
        tokio::join!(volumes, attachments);
    }

    async fn follow<K: DeserializeOwned>(
        &self,
        mut watcher: ObjectWatcher<K>,
        mut cluster: watch::Receiver<String>,
        work: fn(K) -> Option<CsiWork>,
    ) {
        loop {
            tokio::select! {
                Ok(()) = cluster.changed() => {
                    watcher.relist();
                    // The restored cluster may lack the attachments of the volumes that are in use.
                    for key in self.keys() {
                        self.queue(CsiWork::Node(key, None));
                    }
                }
                update = watcher.next_retrying() => if let ListWatchUpdate::Item(object) = update {
                    work(object).into_iter().for_each(|work| self.queue(work));
                    self.has_changed.notify_waiters();
                },
            }
        }
    }
}
