//! Recreates the PersistentVolume of a restored Volume, and gives it back to its claim.
//!
//! | the claim of that namespace and name | result |
//! |---|---|
//! | is unbound, or is created later | it gets the volume |
//! | is the snapshot's, and was replaced since | it gets the volume, and its old one is held |
//! | has got another volume since the restore | it keeps that, and gets a warning |
//! | or its namespace had replaced the volume's before the snapshot | none: the data is not theirs |

use k8s_openapi::api::core::v1::{
    Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Resource, ResourceExt};
use manifests::kinds::VolumeObject;
use manifests::restore::{self, ClaimRecord};
use manifests::storage::{self, VOLUME_NAMESPACE};

use super::{InventoryPlan, own_key};
use crate::verbs::paired::claim::has_data;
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
        if let Some(claim) = claim.filter(|it| it.metadata.deletion_timestamp.is_none())
            && storage::volume_name(&claim).is_some_and(|other| other != name)
            && self.unbind(claim.clone(), &record).is_none()
        {
            let text = format!(
                "the claim's data from before the restore is in the PersistentVolume {name}; to use that instead \
                 of the present volume, delete the claim and create it again"
            );
            self.warn(claim.object_ref(&()), "DataFound", text);
        }
        restored_claim::reserve(self.staged, &record, &name);
        Some(())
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
        let mut old: VolumeObject =
            self.read(Some(VOLUME_NAMESPACE), storage::volume_name(&claim)?)?;
        if old.creation_timestamp() > record.since || self.has_resumed() && has_data(&old) {
            return None;
        }
        restore::hold(&mut old.metadata);
        self.put(&old);
        claim.metadata.uid = Some(record.uid.clone());
        claim.metadata.owner_references = None;
        claim.spec.as_mut()?.volume_name = None;
        self.put(&claim);
        Some(())
    }

    /// Whether the snapshot has a namespace of this name that was created after `time`. It may be another tenant's.
    pub(super) fn is_namespace_newer(&mut self, name: &str, time: Option<&Time>) -> bool {
        let namespace = self.read::<Namespace>(None, name);
        namespace.is_some_and(|it| self.is_newer_in_snapshot(&it, time))
    }

    fn is_newer_in_snapshot(&self, object: &impl Resource, time: Option<&Time>) -> bool {
        let created = object.meta().creation_timestamp.as_ref();
        time.is_some() && created > time && self.precedes_restore(created)
    }
}
