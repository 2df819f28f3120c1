//! What a claim's class and PersistentVolume mean for the tasks that mount it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PodSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use stoa_manifests::storage::{self, NO_PROVISIONER};

use super::storage::{CLASSES, VOLUMES};
use super::{CAUSES_MAX, Diagnosis};
use crate::edge::read;
use crate::explain::storage as text;
use crate::finding::Finding;

impl Diagnosis<'_> {
    /// Returns false if a pending claim only waits for its first task, and `None` if that is unknown.
    pub(in crate::edge) async fn is_stuck(self, claim: &PersistentVolumeClaim) -> Option<bool> {
        let name = storage::class_name(claim);
        if name.is_empty() || storage::volume_name(claim).is_some() {
            return Some(true);
        }
        match self.find::<StorageClass>(CLASSES, name).await {
            Ok(Some(class)) if class.provisioner == NO_PROVISIONER => {
                Some(!storage::waits_for_consumer(&class))
            }
            Ok(class) => Some(text::provisioning_problem(claim, class.as_ref()).is_some()),
            // Ordinary users may not read classes.
            Err(_) => {
                let reported = text::reported_problem(self.events(&claim.metadata, "").await)?;
                Some(!reported.is_empty())
            }
        }
    }

    /// Names the nodes that can reach the claim's volume, or the volumes that it could get.
    pub(super) async fn node_affinities(self, claim: &PersistentVolumeClaim) -> Vec<Finding> {
        if storage::volume_name(claim).is_some() {
            let volume = self.named_volume(claim).await;
            return Vec::from_iter(volume.as_ref().and_then(text::node_affinity));
        }
        let all: Vec<PersistentVolume> = read::list(self.client, VOLUMES).await.unwrap_or_default();
        let matching = storage::matching_volumes(claim, &all).into_iter();
        matching
            .filter_map(text::node_affinity)
            .take(CAUSES_MAX)
            .collect()
    }

    /// Replaces each claim of a hostPath volume with that path, as the agent does.
    pub(super) async fn with_host_paths(self, mut spec: PodSpec) -> PodSpec {
        for volume in spec.volumes.iter_mut().flatten() {
            if let Some(source) = &volume.persistent_volume_claim
                && let Ok(Some(claim)) = self
                    .get("api/v1", "persistentvolumeclaims", &source.claim_name)
                    .await
                && let Some(path) = self
                    .named_volume(&claim)
                    .await
                    .and_then(|volume| volume.spec?.host_path)
            {
                volume.persistent_volume_claim = None;
                volume.host_path = Some(path);
            }
        }
        spec
    }

    async fn named_volume(self, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
        self.find(VOLUMES, storage::volume_name(claim)?)
            .await
            .ok()?
    }
}
