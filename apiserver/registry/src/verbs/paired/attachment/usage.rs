//! Records on a claim whether it is filling up, as the agent of one of its tasks has measured.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::kinds::Task;
use stoa_manifests::storage::{self, FILLING_UP};

use super::super::{put, read};
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::claim_objects::claim_key;

/// Bounds what an agent can add to a claim.
const MESSAGE_CHARS_MAX: usize = 256;

/// Changes nothing unless the task's run has the claim's present volume.
pub(super) fn record(
    staged: &mut StagedTxn,
    task: &Task,
    name: &str,
    message: Option<&str>,
    now: &Time,
) -> Option<()> {
    let bound = task.status.as_ref()?.process.as_ref()?.claims.get(name)?;
    let key = claim_key(task.metadata.namespace.as_ref()?, name);
    let mut claim: PersistentVolumeClaim = read(staged, &key)?;
    if storage::volume_name(&claim)? != bound.persistent_volume {
        return None;
    }
    // A volume that nobody can write is often full by design.
    let is_writable = *claim.spec.as_ref()?.access_modes.as_ref()? != ["ReadOnlyMany"];
    let message = if is_writable {
        message.map(|text| text.chars().take(MESSAGE_CHARS_MAX).collect())
    } else {
        None
    };
    let status = claim.status.as_mut()?;
    let before = status.conditions.take().unwrap_or_default();
    let mut after = before.clone();
    storage::set_claim_condition(&mut after, FILLING_UP, message, now);
    if after != before {
        status.conditions = Some(after).filter(|all| !all.is_empty());
        put(staged, &key, &claim);
    }
    Some(())
}
