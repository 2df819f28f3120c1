//! Gives a claim the volume that a restore has found for its namespace and name. That happens in the
//! transaction that creates the claim, so no task can get an empty volume first.

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::json;
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore::ClaimRecord;
use stoa_manifests::storage;
use stoa_objects::{keys, metadata};

use super::claim_objects::{claim_key, claim_key_of, has_data, persistent_volume_key, volume_key};
use super::{put, read};
use crate::staged_txn::StagedTxn;

/// Keeps this PersistentVolume for the next unbound claim of the record's name, which may exist already. Of
/// two volumes, the claim gets the one that it had last.
pub(crate) fn reserve(staged: &mut StagedTxn, claim: &ClaimRecord, volume: &str) {
    let key = keys::restored_claim(&claim.namespace, &claim.name);
    let other = reserved(staged, &key).and_then(|data| ClaimRecord::of(&data));
    if other.is_none_or(|other| other.since <= claim.since) {
        // The store's encoding expects the header of an object.
        let record = json!({"kind": "RestoredClaim", "apiVersion": "internal", "metadata": {"name": volume}});
        staged.put(&key, record);
    }
    bind(staged, &claim_key(&claim.namespace, &claim.name));
}

/// Binds the claim with this key, if it is unbound and a volume is kept for it.
pub(super) fn bind(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let parts = keys::parse(key)?;
    let record_key = keys::restored_claim(parts.namespace?, parts.name);
    let name = reserved(staged, &record_key)?.metadata.name?;
    let volume_key = persistent_volume_key(&name);
    let mut volume: PersistentVolume = read(staged, &volume_key)?;
    let mut claim: PersistentVolumeClaim = read(staged, key)?;
    // An administrator may have given the volume to another claim.
    let is_wanted = claim_key_of(&volume).as_ref() == Some(key)
        && claim.metadata.deletion_timestamp.is_none()
        && storage::volume_name(&claim).is_none_or(|bound_to| bound_to == name)
        && !storage::are_bound(&claim, &volume)
        && storage::local_size(&claim).is_ok();
    is_wanted.then(|| {
        storage::bind(&mut claim, &mut volume);
        put(staged, key, &claim);
        put(staged, &volume_key, &volume);
        staged.remove(&record_key);
    })
}

fn reserved(staged: &mut StagedTxn, key: &Bytes) -> Option<VolumeObject> {
    let record = staged.read(key)?;
    read(staged, &volume_key(metadata::text(&record, "name"))).filter(has_data)
}
