//! Recreates the PersistentVolume of a restored Volume, and gives it back to its claim.
//!
//! | the claim of that namespace and name | result |
//! |---|---|
//! | is unbound, or is created later | it gets the volume |
//! | is the snapshot's, and was replaced since | it gets the volume, and its old one is held |
//! | is about to be deleted by the snapshot's StatefulSet | the next one gets the volume |
//! | has got another volume since the restore | it keeps that, and gets a warning |
//! | or its namespace had replaced the volume's before the snapshot | none: the data is not theirs |

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Resource, ResourceExt};
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore::{self, ClaimRecord};
use stoa_manifests::storage::{self, VOLUME_NAMESPACE};

use super::pods::stateful_pod;
use super::{InventoryPlan, key_of, own_key};
use crate::verbs::paired::claim_binding::local_persistent_volume;
use crate::verbs::paired::restored_claim;

impl InventoryPlan<'_, '_> {
    pub(super) fn restore_binding(&mut self, data: &VolumeObject) -> Option<()> {
        let record = ClaimRecord::of(data)?;
        let name = data.name_any();
        let mut volume = self.describe(data, &record)?;
        let claim = self.read::<PersistentVolumeClaim>(Some(&record.namespace), &record.name);
        let is_successor = |claim: &PersistentVolumeClaim| {
            claim.uid().as_ref() != Some(&record.uid)
                && self.is_newer_in_snapshot(claim, record.since.as_ref())
        };
        if record.is_released
            || claim.as_ref().is_some_and(is_successor)
            || self.is_namespace_newer(&record.namespace, record.since.as_ref())
        {
            volume.status.get_or_insert_default().phase = Some("Released".to_owned());
            self.put(&volume);
            return Some(());
        }
        if let Some(claim) = claim
            && storage::volume_name(&claim) != Some(&name)
            && self.unbind(claim.clone(), &record).is_none()
        {
            let text = format!(
                "the claim's data from before the restore is in the PersistentVolume {name}; to use that instead \
                 of the present volume, delete the claim and create it again"
            );
            self.warn(claim.object_ref(&()), "DataFound", text);
        }
        restored_claim::reserve(self.staged, &record, &name);
        // The claim that it has just got is about to be deleted, so it is kept for the next one too.
        if self.is_scaled_away(&record)? {
            restored_claim::reserve(self.staged, &record, &name);
        }
        Some(())
    }

    /// Whether the snapshot's StatefulSet is about to delete this claim, because it has fewer replicas.
    pub(super) fn is_scaled_away(&mut self, record: &ClaimRecord) -> Option<bool> {
        let namespace = Some(&*record.namespace);
        let claim: PersistentVolumeClaim = self.read(namespace, &record.name)?;
        // The claim's name is that of its template, followed by that of its Pod.
        let mut pods = record
            .name
            .match_indices('-')
            .map(|(at, _)| &record.name[at + 1..]);
        Some(pods.any(|pod| self.is_condemned(&claim, pod) == Some(true)))
    }

    fn is_condemned(&self, claim: &PersistentVolumeClaim, pod: &str) -> Option<bool> {
        let namespace = claim.metadata.namespace.as_deref();
        let set: StatefulSet = self
            .staged
            .peek(&key_of::<StatefulSet>(namespace, pod.rsplit_once('-')?.0))?;
        let policy = &set.spec.as_ref()?.persistent_volume_claim_retention_policy;
        let will_be_owned = policy.as_ref()?.when_scaled.as_deref() == Some("Delete")
            && self.staged.exists(&key_of::<Pod>(namespace, pod))
            && stateful_pod(&set, pod.to_owned()).is_none();
        Some(
            will_be_owned
                || claim
                    .owner_references()
                    .iter()
                    .any(|owner| owner.name == pod),
        )
    }

    /// Stores the PersistentVolume of a Volume. The uid in its `claimRef` keeps every other claim from it.
    fn describe(&mut self, data: &VolumeObject, record: &ClaimRecord) -> Option<PersistentVolume> {
        let name = data.name_any();
        if let Some(old) = self.read::<PersistentVolume>(None, &name) {
            (storage::local_volume_name(&old)? == name)
                .then(|| self.staged.remove(&own_key(&old)))?;
        }
        let record = record.clone();
        let spec = PersistentVolumeSpec {
            access_modes: record.access_modes,
            persistent_volume_reclaim_policy: record.reclaim_policy,
            storage_class_name: record.class,
            claim_ref: Some(ObjectReference {
                namespace: Some(record.namespace),
                name: Some(record.name),
                uid: Some(record.uid),
                ..PersistentVolumeClaim::default().object_ref(&())
            }),
            ..PersistentVolumeSpec::default()
        };
        let volume = local_persistent_volume(self.context, data, spec);
        self.create(&volume)
    }

    /// Turns a claim into its successor, which the record describes. Returns `None` if its present volume is
    /// the later one, or may be in use.
    fn unbind(&mut self, mut claim: PersistentVolumeClaim, record: &ClaimRecord) -> Option<()> {
        let name = storage::volume_name(&claim);
        match name.and_then(|name| self.read::<VolumeObject>(Some(VOLUME_NAMESPACE), name)) {
            Some(old) if old.creation_timestamp() > record.since || self.may_be_in_use(&old) => {
                return None;
            }
            Some(mut old) => {
                restore::hold(&mut old.metadata);
                self.put(&old);
            }
            None if name.is_some() => return None,
            // The deletion that preceded the successor may have started in the snapshot.
            None if claim.uid().as_ref() != Some(&record.uid)
                && self.precedes_restore(claim.creation_timestamp().as_ref()) => {}
            None => return Some(()),
        }
        claim.metadata.deletion_timestamp = None;
        claim.metadata.deletion_grace_period_seconds = None;
        claim.metadata.uid = Some(record.uid.clone());
        claim.metadata.owner_references = None;
        claim.spec.as_mut()?.volume_name = None;
        self.put(&claim);
        Some(())
    }

    /// Returns the agent that has the volume of this claim.
    pub(super) fn agent_of_claim(&self, namespace: &str, name: &str) -> Option<String> {
        let claim = self
            .staged
            .peek(&key_of::<PersistentVolumeClaim>(Some(namespace), name))?;
        let key = key_of::<VolumeObject>(Some(VOLUME_NAMESPACE), storage::volume_name(&claim)?);
        let spec = self.staged.peek::<VolumeObject>(&key)?.spec;
        spec.csi.is_none().then_some(spec.agent)
    }

    /// Whether the snapshot has a namespace of this name that was created after `time`. It may be another tenant's.
    pub(super) fn is_namespace_newer(&mut self, name: &str, time: Option<&Time>) -> bool {
        let namespace = self.read::<Namespace>(None, name);
        namespace.is_some_and(|namespace| self.is_newer_in_snapshot(&namespace, time))
    }

    fn is_newer_in_snapshot(&self, object: &impl Resource, time: Option<&Time>) -> bool {
        let created = object.meta().creation_timestamp.as_ref();
        time.is_some() && created > time && self.precedes_restore(created)
    }
}
