//! Gives a claim from a backup the retained volume of its original. That happens in the transaction
//! that creates the claim, so no task can get an empty volume first.

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::selector::matches_node;
use stoa_manifests::storage::import::SUPERSEDED_UID;
use stoa_manifests::storage::{self, AWAITS_IMPORT_ANNOTATION, RESTORED_FROM_ANNOTATION};
use stoa_objects::keys;

use super::claim_objects::{
    PERSISTENT_VOLUMES, deleting_provisioner, has_data, persistent_volume_key, stored, volume_key,
};
use super::{put, read, remove_annotation};
use crate::staged_txn::StagedTxn;

/// Binds the claim with this key, if the plan names its original, and that has left a usable volume.
pub(super) fn bind(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let mut claim: PersistentVolumeClaim = read(staged, key)?;
    let original = original_uid(&claim)?;
    // Later the claim may have had newer data than that volume.
    let before = stored::<PersistentVolumeClaim>(staged, key);
    if before.is_some_and(|old_claim| original_uid(&old_claim) == Some(original)) {
        return None;
    }
    let all = staged.keys(&keys::resource_prefix("", PERSISTENT_VOLUMES));
    let latest = all
        .iter()
        .filter_map(|key| staged.peek::<PersistentVolume>(key))
        .filter(|volume| {
            is_retained_from(volume, original) && fits(volume, &claim) && is_usable(staged, volume)
        })
        .max_by_key(|volume| volume.status.as_ref()?.last_phase_transition_time.clone())?;
    let latest_key = persistent_volume_key(&latest.name_any());
    let mut volume = read(staged, &latest_key)?;
    storage::bind(&mut claim, &mut volume);
    remove_annotation(&mut claim.metadata, AWAITS_IMPORT_ANNOTATION);
    put(staged, key, &claim);
    put(staged, &latest_key, &volume);
    Some(())
}

/// Copies the uid of a claim's original to its bound volume, where the next restore of that backup finds it.
pub(super) fn record_original(volume: &mut PersistentVolume, claim: &PersistentVolumeClaim) {
    if !storage::awaits_import(claim)
        && let Some(uid) = original_uid(claim)
    {
        let annotations = volume.annotations_mut();
        annotations.insert(RESTORED_FROM_ANNOTATION.to_owned(), uid.to_owned());
    } else {
        remove_annotation(&mut volume.metadata, RESTORED_FROM_ANNOTATION);
    }
}

fn original_uid(object: &impl ResourceExt) -> Option<&str> {
    let uid = object.annotations().get(RESTORED_FROM_ANNOTATION)?;
    (uid != SUPERSEDED_UID).then_some(uid.as_str())
}

fn is_retained_from(volume: &PersistentVolume, original: &str) -> bool {
    let phase = volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let last_claim = storage::claim_ref(volume).and_then(|to| to.uid.as_deref());
    phase == Some("Released")
        && deleting_provisioner(volume).is_none()
        && [last_claim, original_uid(volume)].contains(&Some(original))
}

/// Whether the claim could get the volume if that were reserved for the namespace and name of its last claim.
fn fits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let mut reserved = volume.clone();
    let spec = reserved.spec.get_or_insert_default();
    spec.claim_ref.get_or_insert_default().uid = None;
    storage::volume_name(claim).is_none_or(|name| name == volume.name_any())
        && storage::check_match(claim, &reserved).is_ok()
}

/// Whether the volume has data that an existing agent can reach.
fn is_usable(staged: &StagedTxn, volume: &PersistentVolume) -> bool {
    if let Some(name) = storage::local_volume_name(volume) {
        let data = staged.peek::<VolumeObject>(&volume_key(name));
        return data.is_some_and(|data| {
            let node = keys::object("", "nodes", None, &data.spec.agent);
            has_data(&data) && !data.awaits_import() && staged.exists(&node)
        });
    }
    storage::node_terms(volume).is_none_or(|terms| {
        let all = staged.keys(&keys::resource_prefix("", "nodes"));
        let mut nodes = all.iter().filter_map(|key| staged.peek::<Node>(key));
        nodes.any(|node| {
            let name = node.name_any();
            terms
                .iter()
                .any(|term| matches_node(term, &name, node.labels()))
        })
    })
}
