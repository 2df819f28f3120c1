//! Keeps a claim in step with its PersistentVolume, and that with its Volume: their phases, and what
//! the reclaim policy requires. A transaction guards everything that it has read, so no data is
//! deleted because a cache lacks a claim.

use std::collections::BTreeSet;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::ResourceExt;
use stoa_manifests::csi::PROVISIONER_ANNOTATIONS;
use stoa_manifests::kinds::{GROUP, VolumeObject};
use stoa_manifests::restore::{self, CLAIM_ANNOTATION, ClaimRecord};
use stoa_manifests::storage::{
    self, BIND_COMPLETED_ANNOTATION, LOCAL_DRIVER, PERSISTENT_VOLUME_FINALIZER, VOLUME_NAMESPACE,
};
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};

use super::claim_objects::{
    CLAIMS, PERSISTENT_VOLUMES, claim_key_of, deleting_provisioner, has_data,
    persistent_volume_key, stored, volume_key,
};
use super::{RemovedObjects, claim_import, put, read, remove, retained_volume};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Completes a plan's writes of claims, PersistentVolumes and their Volumes.
///
/// # Errors
/// 409 for the deletion of a Volume that has the data of a claim.
pub(super) fn sync(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    removed: &mut RemovedObjects,
) -> Result<(), StatusError> {
    let mut claims = BTreeSet::new();
    let mut volumes = BTreeSet::new();
    for (key, _) in staged.writes() {
        let Some(parts) = keys::parse(key) else {
            continue;
        };
        let is_provisioned = parts.namespace == Some(VOLUME_NAMESPACE);
        match (parts.group, parts.plural) {
            ("", CLAIMS) => _ = claims.insert(key.clone()),
            ("", PERSISTENT_VOLUMES) => _ = volumes.insert(parts.name.to_owned()),
            (GROUP, "volumes") if is_provisioned => _ = volumes.insert(parts.name.to_owned()),
            _ => {}
        }
    }
    for key in &claims {
        let versions = [stored(staged, key), read(staged, key)];
        let names = versions.iter().flatten().filter_map(storage::volume_name);
        volumes.extend(names.map(str::to_owned));
    }
    for name in &volumes {
        let key = persistent_volume_key(name);
        let versions = [stored(staged, &key), read(staged, &key)];
        claims.extend(versions.iter().flatten().filter_map(claim_key_of));
        sync_volume(staged, context, name, removed);
        super::derived::mark_volume(staged, name);
        if let Some(claim) = claim_of_deleted_data(staged, name) {
            let text = format!("it has the data of the claim {claim}; delete that claim instead");
            let resource = GroupResource::new(GROUP, "volumes");
            return Err(StatusError::conflict(&resource, name, &text));
        }
    }
    for key in &claims {
        sync_claim(staged, key);
    }
    Ok(())
}

/// Returns the bound claim whose intact Volume the plan starts to delete.
fn claim_of_deleted_data(staged: &mut StagedTxn, name: &str) -> Option<String> {
    let key = volume_key(name);
    let is_deleted = |data: VolumeObject| data.metadata.deletion_timestamp.is_some();
    stored(staged, &key).filter(has_data)?;
    staged.peek(&key).map(is_deleted).filter(|is| *is)?;
    let volume: PersistentVolume = read(staged, &persistent_volume_key(name))?;
    let to = storage::claim_ref(&volume)?;
    let claim = format!("{}/{}", to.namespace.as_ref()?, to.name.as_ref()?);
    (volume.status?.phase? == "Bound").then_some(claim)
}

fn sync_claim(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let mut claim: PersistentVolumeClaim = read(staged, key)?;
    let volume_key = persistent_volume_key(storage::volume_name(&claim)?);
    let volume = read(staged, &volume_key).filter(|volume| storage::are_bound(&claim, volume));
    let has_volume = volume.is_some();
    let volume = volume.filter(|volume| {
        let data = storage::local_volume_name(volume).map(self::volume_key);
        data.is_none_or(|key| read(staged, &key).as_ref().is_some_and(has_data))
    });
    let before = stored(staged, &volume_key).map(|volume| storage::capacity(&volume));
    // A driver's own resizer writes the claim's capacity, once the file system has it too.
    let is_external = claim.annotations().contains_key(PROVISIONER_ANNOTATIONS[0])
        && !staged.exists(&self::volume_key(storage::volume_name(&claim)?));
    let status = claim.status.get_or_insert_default();
    let was_bound = status.phase.as_deref() == Some("Bound");
    match volume {
        Some(volume)
            if was_bound && (before == Some(storage::capacity(&volume)) || is_external) =>
        {
            return None;
        }
        Some(volume) => {
            let spec = volume.spec?;
            status.phase = Some("Bound".to_owned());
            (status.access_modes, status.capacity) = (spec.access_modes, spec.capacity);
            let annotations = claim.metadata.annotations.get_or_insert_default();
            annotations.insert(BIND_COMPLETED_ANNOTATION.to_owned(), "yes".to_owned());
        }
        None if was_bound || has_volume => status.phase = Some("Lost".to_owned()),
        None => return None,
    }
    put(staged, key, &claim);
    Some(())
}

fn sync_volume(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    name: &str,
    removed: &mut RemovedObjects,
) -> Option<()> {
    let key = persistent_volume_key(name);
    let mut volume: PersistentVolume = read(staged, &key)?;
    let claim = claim_key_of(&volume).and_then(|key| {
        claim_import::sync(staged, &key);
        read(staged, &key)
    });
    let (phase, message) = phase(&volume, claim.as_ref());
    if phase == "Bound"
        && let Some(claim) = claim
    {
        retained_volume::record_original(&mut volume, &claim);
    }
    let status = volume.status.get_or_insert_default();
    if status.phase.as_deref() != Some(phase) {
        status.phase = Some(phase.to_owned());
        status.message = message.map(str::to_owned);
        status.last_phase_transition_time = Some(Time(context.now));
    }
    record_claim(staged, &volume);
    let mut is_protected = phase == "Bound";
    if phase == "Released"
        && let Some(provisioner) = deleting_provisioner(&volume)
    {
        let data_key = volume_key(name);
        match read::<VolumeObject>(staged, &data_key) {
            Some(data) if restore::is_held(&data.metadata) => {}
            Some(mut data) => {
                mark_deleted(&mut data.metadata, context);
                put(staged, &data_key, &data);
                is_protected = true;
            }
            // Any other provisioner deletes its PersistentVolumes itself.
            None if provisioner == LOCAL_DRIVER || staged.is_written(&data_key) => {
                mark_deleted(&mut volume.metadata, context);
            }
            None => {}
        }
    }
    let metadata = &mut volume.metadata;
    let is_deleted = metadata.deletion_timestamp.is_some() && !is_protected;
    if is_deleted && let Some(finalizers) = &mut metadata.finalizers {
        finalizers.retain(|finalizer| finalizer != PERSISTENT_VOLUME_FINALIZER);
    }
    metadata.finalizers.take_if(|all| all.is_empty());
    put(staged, &key, &volume);
    if is_deleted && volume.metadata.finalizers.is_none() {
        remove(staged, &key, removed);
    }
    Some(())
}

/// Records a local volume's claim on its Volume, from where the agent stores it beside the data.
fn record_claim(staged: &mut StagedTxn, volume: &PersistentVolume) -> Option<()> {
    let key = volume_key(storage::local_volume_name(volume)?);
    let mut data: VolumeObject = read(staged, &key)?;
    let record = ClaimRecord::missing_annotation(volume, &data)?;
    data.annotations_mut()
        .insert(CLAIM_ANNOTATION.to_owned(), record);
    put(staged, &key, &data);
    Some(())
}

/// Returns the phase of a PersistentVolume, and a message for it. `claim` is the one of the name that
/// its `claimRef` has.
fn phase(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
) -> (&'static str, Option<&'static str>) {
    let uid = storage::claim_ref(volume).and_then(|to| to.uid.as_ref());
    let claim = claim.filter(|claim| claim.metadata.uid.as_ref() == uid);
    let before = volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    match claim {
        Some(claim) if storage::are_bound(claim, volume) => ("Bound", None),
        _ if uid.is_none() || claim.is_some() => ("Available", None),
        _ if matches!(before, Some("Bound" | "Released")) => ("Released", None),
        // A copy from another cluster, or from a backup. Releasing it could delete its data.
        _ => (
            "Pending",
            Some("no claim has the uid in spec.claimRef; remove that uid to bind the volume"),
        ),
    }
}

pub(super) fn mark_deleted(metadata: &mut ObjectMeta, context: &WriteContext<'_>) {
    metadata.deletion_timestamp.get_or_insert(Time(context.now));
    metadata.deletion_grace_period_seconds = Some(0);
}
