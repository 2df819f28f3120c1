//! Reads the recovery state, and the objects that a restore holds.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Client, ResourceExt};
use stoa_manifests::kinds::recovery::{RECOVERY_STATE_NAME, RecoveryState, RecoveryStatus};
use stoa_manifests::kinds::{Agent, VolumeObject};
use stoa_manifests::restore::HOLD_LABEL;
use stoa_manifests::storage::VOLUME_NAMESPACE;

use super::read::{self, ReadResult};
use crate::explain::recovery::{describe_differences, describe_waits};
use crate::finding::Finding;
use crate::restore::RestoreDifference;
use crate::url::with_query;

/// Lists what waits for an operator's decision after a restore.
///
/// # Errors
/// The user may not list Agents, Volumes or PersistentVolumes.
pub async fn restore_differences(
    client: &Client,
    recovery: &RecoveryStatus,
) -> ReadResult<Vec<RestoreDifference>> {
    let mut found = Vec::new();
    if recovery.restore.is_none() {
        return Ok(found);
    }

    let path = read::stoa_object(None, "recoverystates", RECOVERY_STATE_NAME);
    let state: RecoveryState = read::get(client, &path).await?;
    if state.spec.hold_credentials_before.is_some() {
        found.push(RestoreDifference::of_credentials());
    }

    let path = with_query(
        &read::stoa_collection(None, "volumes"),
        &[("labelSelector", HOLD_LABEL)],
    );
    let mut volumes: Vec<VolumeObject> = read::list(client, &path).await?;
    volumes.retain(|volume| volume.metadata.deletion_timestamp.is_none());

    let mut described = BTreeMap::new();
    if !volumes.is_empty() {
        let add = |volume: PersistentVolume| _ = described.insert(volume.name_any(), volume);
        read::for_each(client, "/api/v1/persistentvolumes", add).await?;
    }

    for volume in &volumes {
        let is_provisioned = volume.namespace().as_deref() == Some(VOLUME_NAMESPACE);
        let persistent = if is_provisioned {
            described.get(&volume.name_any())
        } else {
            None
        };
        found.push(RestoreDifference::of_volume(volume, persistent));
    }

    let add = |agent: Agent| {
        if agent.metadata.deletion_timestamp.is_none() {
            found.extend(RestoreDifference::of_agent(&agent, recovery));
        }
    };
    read::for_each(client, &read::stoa_collection(None, "agents"), add).await?;
    Ok(found)
}

/// Returns the recovery state. It is empty if the user may not read it.
pub(super) async fn recovery_status(client: &Client) -> RecoveryStatus {
    let path = read::stoa_object(None, "recoverystates", RECOVERY_STATE_NAME);
    let state = read::get::<RecoveryState>(client, &path).await.ok();
    state.and_then(|state| state.status).unwrap_or_default()
}

/// Returns the findings about everything that is held.
pub(super) async fn describe_held(client: &Client, status: &RecoveryStatus) -> Vec<Finding> {
    let differences = restore_differences(client, status)
        .await
        .unwrap_or_default();
    let ids = Vec::from_iter(differences.iter().map(RestoreDifference::id));
    [describe_waits(status), describe_differences(&ids)].concat()
}
