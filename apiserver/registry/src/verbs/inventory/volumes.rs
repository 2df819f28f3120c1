//! Compares a reported volume with the Volumes of a restored cluster. One that is newer than the snapshot
//! becomes an object again, with its uid, which names its directory. One that has grown keeps its size.

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use stoa_manifests::kinds::agent_group::is_borrowed;
use stoa_manifests::kinds::{Agent, VolumeObject, VolumePhase};
use stoa_manifests::resources::Milli;
use stoa_manifests::restore::{self, CLAIM_ANNOTATION, ClaimRecord, KnownVolume};
use stoa_manifests::storage::{self, STORAGE, VOLUME_NAMESPACE};

use super::{InventoryPlan, key_of, own_key};
use crate::verbs::paired::claim_import::superseded_name;
use crate::verbs::paired::claim_objects::has_data;

impl InventoryPlan<'_, '_> {
    /// Returns `None` if the volume is left without an object.
    pub(super) fn apply_volume(&mut self, known: &KnownVolume) -> Option<()> {
        let size = Milli::from_units(known.bytes.try_into().ok()?)?;
        let mut reported = restore::volume_record(&known.object);
        self.name.clone_into(&mut reported.spec.agent);
        reported.spec.size = size.bytes_text();
        reported.spec.csi = None;
        // A tenant can write any annotation on a Volume of their own.
        if reported.namespace()? != VOLUME_NAMESPACE {
            reported.annotations_mut().remove(CLAIM_ANNOTATION);
        }
        // Its claim has been imported elsewhere, and must not get this older copy back.
        let superseded = superseded_name(&reported.uid()?);
        if self
            .read::<VolumeObject>(Some(VOLUME_NAMESPACE), &superseded)
            .is_some()
        {
            return Some(());
        }
        let renamed = with_unique_name(&reported)?;
        let stored = [&reported, &renamed].map(|volume| self.stored_volume(volume));
        let is_same = |volume: &VolumeObject| {
            volume.uid() == reported.uid() && volume.spec.agent == self.name
        };
        let stored = stored.into_iter().flatten().find(is_same);
        if self.restore.is_none() || is_borrowed(&self.agent.spec.taints) {
            return stored.map(drop);
        }
        if let Some(stored) = stored {
            self.update_volume(stored, &reported);
            return Some(());
        }
        self.has_differences = true;
        let created = self
            .free_name(&reported)
            .and_then(|()| self.create(&reported));
        let mut volume = created.or_else(|| self.create(&renamed))?;
        restore::hold(&mut volume.metadata);
        self.set_size(&mut volume, size);
        self.restore_binding(&volume);
        Some(())
    }

    fn stored_volume(&mut self, like: &VolumeObject) -> Option<VolumeObject> {
        self.read(like.namespace().as_deref(), &like.name_any())
    }

    /// Moves a Volume that had this one's name earlier. Returns `None` if the name is taken.
    fn free_name(&mut self, volume: &VolumeObject) -> Option<()> {
        let name = volume.namespace()?;
        if self.is_namespace_newer(&name, volume.creation_timestamp().as_ref()) {
            return None;
        }
        let Some(other) = self.stored_volume(volume) else {
            return Some(());
        };
        // The name was free when this one was created, so the data of an earlier one had been deleted.
        let is_earlier = other.creation_timestamp() <= volume.creation_timestamp()
            && name != VOLUME_NAMESPACE
            && !restore::is_held(&other.metadata);
        // It was provisioned again while this agent was missing, and has no directory yet.
        let is_empty = other.spec.agent == self.name
            && other
                .status
                .as_ref()
                .is_some_and(|status| status.phase == VolumePhase::Pending);
        (is_empty || is_earlier && !self.may_be_in_use(&other))
            .then(|| self.staged.remove(&own_key(&other)))?;
        // If it was pending in the snapshot, its agent may have created it again.
        if other.spec.agent != self.name
            && other.spec.csi.is_none()
            && has_data(&other)
            && let Some(mut moved) =
                with_unique_name(&other).and_then(|volume| self.create(&volume))
        {
            restore::hold(&mut moved.metadata);
            self.set_size(&mut moved, other.requested_size());
        }
        Some(())
    }

    /// Whether a task may have been started on this Volume since the restore.
    pub(super) fn may_be_in_use(&self, volume: &VolumeObject) -> bool {
        let agent = self
            .staged
            .peek::<Agent>(&key_of::<Agent>(None, &volume.spec.agent));
        let reported_to = agent.and_then(|agent| agent.status?.cluster);
        self.has_resumed() && has_data(volume) && reported_to.as_deref() == Some(self.cluster)
    }

    /// Takes over the changes of a known Volume whose loss would endanger its data.
    fn update_volume(&mut self, mut stored: VolumeObject, reported: &VolumeObject) -> Option<()> {
        let size = reported.requested_size();
        if size > stored.requested_size() || Some(size) > stored.allocated_size() {
            self.set_size(&mut stored, size);
        }
        let before = ClaimRecord::of(&stored)?;
        let claim = ClaimRecord::of(reported)?;
        // The controllers go on with the snapshot's deletions, which the user may have prevented since.
        let deleted_at = stored.metadata.deletion_timestamp.take();
        if self.precedes_restore(deleted_at.as_ref())
            || claim.since < before.since && self.precedes_restore(before.since.as_ref())
        {
            return None;
        }
        let is_retained = claim.reclaim_policy.as_deref() == Some("Retain");
        let is_taken_over = claim.uid != before.uid
            || deleted_at.is_some() && (is_retained || !claim.is_released)
            || !claim.is_released
                && (before.is_released || self.is_scaled_away(&claim) == Some(true));
        if is_taken_over || is_retained && claim.reclaim_policy != before.reclaim_policy {
            stored.metadata.deletion_grace_period_seconds = None;
            stored
                .metadata
                .annotations
                .clone_from(&reported.metadata.annotations);
            restore::hold(&mut stored.metadata);
            self.put(&stored);
        }
        if is_taken_over {
            return self.restore_binding(&stored);
        }
        let mut described: PersistentVolume = self.read(None, &stored.name_any())?;
        described.spec.as_mut()?.persistent_volume_reclaim_policy = claim.reclaim_policy;
        is_retained.then(|| self.put(&described))
    }

    /// Stores a Volume whose data exists, and has this size.
    fn set_size(&mut self, volume: &mut VolumeObject, size: Milli) -> Option<()> {
        volume.spec.size = size.max(volume.requested_size()).bytes_text();
        let status = volume.status.get_or_insert_default();
        status.phase = VolumePhase::Ready;
        status.allocated = Some(size.bytes_text());
        status.size = Some(size.bytes_text());
        self.put(volume);
        // The controllers would otherwise reduce the Volume to the old capacity.
        let name = volume.name_any();
        let mut described: PersistentVolume = self.read(None, &name)?;
        if volume.namespace()? == VOLUME_NAMESPACE
            && storage::local_volume_name(&described)? == name
        {
            let capacity = (STORAGE.to_owned(), Quantity(size.bytes_text()));
            described.spec.as_mut()?.capacity = Some([capacity].into());
            self.put(&described);
        }
        Some(())
    }
}

/// Returns the object for a volume whose name is taken.
fn with_unique_name(volume: &VolumeObject) -> Option<VolumeObject> {
    let mut renamed = restore::volume_record(volume);
    if volume.namespace()? != VOLUME_NAMESPACE {
        renamed.annotations_mut().remove(CLAIM_ANNOTATION);
    }
    renamed.metadata.namespace = Some(VOLUME_NAMESPACE.to_owned());
    renamed.metadata.name = Some(format!("restored-{}", volume.uid()?));
    Some(renamed)
}
