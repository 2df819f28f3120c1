//! Finds and reads a claim, its PersistentVolume and its Volume.

use bytes::Bytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::{GROUP, VolumeObject, VolumePhase};
use stoa_manifests::storage::import::AGENT_DELETED;
use stoa_manifests::storage::{PROVISIONED_BY_ANNOTATION, VOLUME_NAMESPACE};
use stoa_manifests::{codec, storage};
use stoa_objects::{keys, object};

use crate::staged_txn::StagedTxn;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";

pub(super) const PERSISTENT_VOLUMES: &str = "persistentvolumes";

pub(crate) fn claim_key(namespace: &str, name: &str) -> Bytes {
    keys::object("", CLAIMS, Some(namespace), name)
}

pub(crate) fn persistent_volume_key(name: &str) -> Bytes {
    keys::object("", PERSISTENT_VOLUMES, None, name)
}

pub(crate) fn volume_key(name: &str) -> Bytes {
    keys::object(GROUP, "volumes", Some(VOLUME_NAMESPACE), name)
}

pub(crate) fn has_data(volume: &VolumeObject) -> bool {
    let phase = volume.status.as_ref().map(|status| status.phase);
    // A Volume that was Pending when its Agent was deleted keeps that phase.
    let reason = volume
        .condition("Ready")
        .and_then(|condition| condition.reason.as_deref());
    volume.metadata.deletion_timestamp.is_none()
        && phase != Some(VolumePhase::Lost)
        && reason != Some(AGENT_DELETED)
}

/// Returns an object as it was before the plan.
pub(super) fn stored<T: DeserializeOwned>(staged: &StagedTxn, key: &Bytes) -> Option<T> {
    codec::from_value::<T>(&object::decode(
        &staged.vault().open(staged.view().get(key)?),
    ))
    .ok()
}

pub(super) fn claim_key_of(volume: &PersistentVolume) -> Option<Bytes> {
    let to = storage::claim_ref(volume)?;
    Some(claim_key(to.namespace.as_ref()?, to.name.as_ref()?))
}

/// Returns the provisioner that must delete a released volume.
pub(super) fn deleting_provisioner(volume: &PersistentVolume) -> Option<String> {
    let policy = &volume.spec.as_ref()?.persistent_volume_reclaim_policy;
    if policy.as_deref() != Some("Delete") {
        return None;
    }

    let annotations = volume.metadata.annotations.as_ref()?;
    annotations.get(PROVISIONED_BY_ANNOTATION).cloned()
}
