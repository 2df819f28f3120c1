//! The server's part of an import into a local claim.
//!
//! A claim that awaits an import gives its annotation to the Volume that is created for it, and the agent
//! starts no task on such a Volume. No existing Volume gets the annotation, so none that has it is in use.

use std::collections::BTreeSet;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use stoa_manifests::csi::SELECTED_NODE_ANNOTATION;
use stoa_manifests::kinds::{Agent, GROUP, Task, VolumeObject, VolumePhase};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::storage::import::{IMPORT_AGENT_ANNOTATION, IMPORTED, SUPERSEDED_UID};
use stoa_manifests::storage::{
    self, AWAITS_IMPORT_ANNOTATION, BIND_COMPLETED_ANNOTATION, LOCAL_DRIVER,
};
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use super::claim_binding::{class_key, local_persistent_volume};
use super::claim_objects::{claim_key, persistent_volume_key, volume_key};
use super::{put, read, remove_annotation};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Makes a claim whose Agent was deleted unbound and awaiting its import. An unbound claim that awaits one
/// then gets its volume only on `agent`, if that is given. Any other claim stays as it is.
///
/// # Errors
/// 400 if `agent` cannot take the claim.
pub fn prepare(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    (namespace, name): (&str, &str),
    agent: Option<&str>,
) -> Result<(), StatusError> {
    unbind_if_agent_deleted(staged, context, namespace, name);
    let key = claim_key(namespace, name);
    let claim = read::<PersistentVolumeClaim>(staged, &key);
    let claim = claim
        .filter(|claim| storage::awaits_import(claim) && storage::volume_name(claim).is_none());
    let Some(mut claim) = claim.filter(|claim| has_local_class(staged, claim)) else {
        return Ok(());
    };
    remove_annotation(&mut claim.metadata, IMPORT_AGENT_ANNOTATION);
    if let Some(agent) = agent {
        if staged.peek::<Agent>(&agent_key(agent)).is_none() {
            return Err(StatusError::bad_request(format!(
                "claim \"{name}\" cannot await its import on agent {agent}, which does not exist"
            )));
        }
        let annotations = claim.annotations_mut();
        annotations.insert(IMPORT_AGENT_ANNOTATION.to_owned(), agent.to_owned());
    }
    put(staged, &key, &claim);
    // A task binds all its claims or none, so one that stayed lost would keep this one unbound.
    for other in claims_used_with(staged, namespace, name) {
        unbind_if_agent_deleted(staged, context, namespace, &other);
    }
    Ok(())
}

/// Ends the wait of a bound claim and its Volume, once the import is complete or one of them no longer waits.
pub(super) fn sync(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let mut claim: PersistentVolumeClaim = read(staged, key)?;
    let (_, mut data) = local_volume(staged, &claim)?;
    let before = claim.annotations().len();
    remove_annotation(&mut claim.metadata, IMPORT_AGENT_ANNOTATION);
    if !data.awaits_import() || data.condition(IMPORTED).is_some() {
        remove_annotation(&mut claim.metadata, AWAITS_IMPORT_ANNOTATION);
    }
    if data.awaits_import() && !storage::awaits_import(&claim) {
        remove_annotation(&mut data.metadata, AWAITS_IMPORT_ANNOTATION);
        put(staged, &volume_key(&data.name_any()), &data);
    }
    (claim.annotations().len() != before).then(|| put(staged, key, &claim))
}

/// Returns the name that the Volume with this uid gets when its claim is imported elsewhere.
pub(crate) fn superseded_name(uid: &str) -> String {
    format!("superseded-{uid}")
}

fn unbind_if_agent_deleted(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    namespace: &str,
    name: &str,
) -> Option<()> {
    let key = claim_key(namespace, name);
    let mut claim: PersistentVolumeClaim = read(staged, &key)?;
    let (volume, data) = local_volume(staged, &claim)?;
    let can_be_provisioned = claim.metadata.deletion_timestamp.is_none()
        && has_local_class(staged, &claim)
        && storage::local_size(&claim).is_ok();
    if !can_be_provisioned || !staged.is_at(&agent_key(&data.spec.agent), None) {
        return None;
    }
    supersede(staged, context, &volume, data);
    // Older data that a restore has found must not take the place of the import.
    let reserved = keys::restored_claim(namespace, name);
    if staged.exists(&reserved) {
        staged.remove(&reserved);
    }
    claim.spec.get_or_insert_default().volume_name = None;
    claim.status = Some(PersistentVolumeClaimStatus {
        phase: Some("Pending".to_owned()),
        ..PersistentVolumeClaimStatus::default()
    });
    let annotations = claim.annotations_mut();
    annotations.remove(BIND_COMPLETED_ANNOTATION);
    annotations.remove(SELECTED_NODE_ANNOTATION);
    annotations.insert(AWAITS_IMPORT_ANNOTATION.to_owned(), "true".to_owned());
    put(staged, &key, &claim);
    Some(())
}

/// Turns the old copy of a claim's data into a retained volume that only an administrator can use or
/// delete. The claim's next volume needs its name. It keeps its uid, which names the agent's directory.
fn supersede(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    volume: &PersistentVolume,
    mut data: VolumeObject,
) {
    staged.remove(&persistent_volume_key(&volume.name_any()));
    staged.remove(&volume_key(&data.name_any()));
    let name = superseded_name(&data.uid().unwrap_or_default());
    data.metadata.name = Some(name.clone());
    data.metadata.resource_version = None;
    data.metadata.owner_references = None;
    let status = data.status.get_or_insert_default();
    status.phase = VolumePhase::Lost;
    // The pool may need this space for the new volume. It is charged again if the host returns.
    status.allocated = None;
    put(staged, &volume_key(&name), &data);

    let mut spec = volume.spec.clone().unwrap_or_default();
    spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
    spec.claim_ref.get_or_insert_default().uid = Some(SUPERSEDED_UID.to_owned());
    let mut retained = local_persistent_volume(context, &data, spec);
    // `claim::sync` releases it, because it was bound.
    retained.status.clone_from(&volume.status);
    put(staged, &persistent_volume_key(&name), &retained);
}

/// Returns the claims of the tasks that wait for this claim, or have lost their agent with it.
fn claims_used_with(staged: &StagedTxn, namespace: &str, name: &str) -> BTreeSet<String> {
    let all = staged.keys(&keys::object(GROUP, "tasks", Some(namespace), ""));
    let mut found = BTreeSet::new();
    for task in all.iter().filter_map(|key| staged.peek::<Task>(key)) {
        let state = task
            .status
            .map_or(TaskState::Pending, |status| status.state);
        let volumes = task.spec.volumes.into_iter();
        let claims = volumes.filter_map(|volume| Some(volume.persistent_volume_claim?.claim_name));
        let claims = BTreeSet::from_iter(claims);
        if claims.contains(name) && (!state.is_terminal() || state == TaskState::GoneByOperator) {
            found.extend(claims);
        }
    }
    found
}

/// Returns the objects of a bound local claim.
fn local_volume(
    staged: &mut StagedTxn,
    claim: &PersistentVolumeClaim,
) -> Option<(PersistentVolume, VolumeObject)> {
    let key = persistent_volume_key(storage::volume_name(claim)?);
    let volume = read(staged, &key).filter(|volume| storage::are_bound(claim, volume))?;
    let data = read(staged, &volume_key(storage::local_volume_name(&volume)?))?;
    Some((volume, data))
}

fn has_local_class(staged: &StagedTxn, claim: &PersistentVolumeClaim) -> bool {
    let class = staged.peek::<StorageClass>(&class_key(claim));
    class.is_some_and(|class| class.provisioner == LOCAL_DRIVER)
}

/// Whether a claim has a local volume, or would get one.
pub(super) fn is_local(staged: &mut StagedTxn, claim: &PersistentVolumeClaim) -> bool {
    match storage::volume_name(claim) {
        Some(_) => local_volume(staged, claim).is_some(),
        None => has_local_class(staged, claim),
    }
}

fn agent_key(name: &str) -> Bytes {
    keys::object(GROUP, "agents", None, name)
}
