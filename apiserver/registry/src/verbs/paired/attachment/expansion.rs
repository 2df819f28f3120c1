//! The kubelet's part in an expansion that a driver's own resizer has begun.

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use stoa_manifests::csi::{self, RESIZE_PENDING};
use stoa_manifests::storage;

use super::super::{put, read};
use super::{attached_to, attachment_names};
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::claim_objects::{claim_key, persistent_volume_key};

/// Returns the size to which a node must enlarge the file system, if the volume's claim awaits that.
pub(super) fn awaited_bytes(staged: &mut StagedTxn, volume: &PersistentVolumeSpec) -> Option<i64> {
    awaiting_claim(staged, volume)?;
    i64::try_from(storage::size_in(volume.capacity.as_ref()).floor()).ok()
}

/// Gives a claim the capacity of its PersistentVolume, if the agent has enlarged it to that.
pub(super) fn complete(staged: &mut StagedTxn, agent: &str, name: &str, bytes: i64) -> Option<()> {
    let volume = read::<PersistentVolume>(staged, &persistent_volume_key(name))?.spec?;
    let names = attachment_names(volume.csi.as_ref()?, agent);
    attached_to(staged, agent, &names)?;
    awaited_bytes(staged, &volume).filter(|awaited| *awaited <= bytes)?;
    let (key, mut claim) = awaiting_claim(staged, &volume)?;
    let status = claim.status.as_mut()?;
    let conditions = status.conditions.as_mut()?;
    conditions.retain(|condition| ![RESIZE_PENDING, "Resizing"].contains(&&*condition.type_));
    status.conditions.take_if(|all| all.is_empty());
    (status.capacity, status.allocated_resource_statuses) = (volume.capacity, None);
    put(staged, &key, &claim);
    Some(())
}

fn awaiting_claim(
    staged: &mut StagedTxn,
    volume: &PersistentVolumeSpec,
) -> Option<(Bytes, PersistentVolumeClaim)> {
    let to = volume.claim_ref.as_ref()?;
    let key = claim_key(to.namespace.as_ref()?, to.name.as_ref()?);
    let claim: PersistentVolumeClaim = read(staged, &key)?;
    (claim.metadata.uid == to.uid && csi::awaits_node_expansion(&claim)).then_some((key, claim))
}
