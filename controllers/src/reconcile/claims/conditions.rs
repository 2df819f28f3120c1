//! The conditions of a bound claim. Each is present only while it is true.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::kinds::VolumeStatus;
use stoa_manifests::storage::{self, FILLING_UP};

use super::CachedClaim;
use crate::object_cache::{ObjectCache, object_ref};
use crate::time::UnixMillis;
use crate::txn;

/// The condition of a claim whose volume is smaller than it requests.
const RESIZING: &str = "Resizing";

/// The conditions that an agent sets on a Volume, which a claim's owner may not read.
const COPIED: [&str; 2] = ["FileSystemFailed", "SpaceNotReserved"];

/// Returns the write that updates the conditions. `resizing` is the message of `Resizing`.
pub(super) fn update(
    cache: &ObjectCache,
    claim: &CachedClaim,
    volume: Option<&VolumeStatus>,
    resizing: Option<String>,
    now: UnixMillis,
) -> Option<TransactionOperation> {
    let copied = COPIED.map(|kind| {
        let found = volume.and_then(|status| {
            status
                .conditions
                .iter()
                .find(|condition| condition.kind == kind)
        });
        (kind, found.and_then(|condition| condition.message.clone()))
    });
    let before = claim
        .object
        .status
        .as_ref()?
        .conditions
        .as_deref()
        .unwrap_or_default();
    let mut after = before.to_vec();
    for (kind, message) in copied.into_iter().chain([(RESIZING, resizing)]) {
        storage::set_claim_condition(&mut after, kind, message, &txn::condition_time(now));
    }
    // Only a task's agent measures the claim, so nobody else would end the condition.
    if is_filling_up(claim) && !cache.users_of(&claim.key).any(|task| task.is_active()) {
        after.retain(|condition| condition.type_ != FILLING_UP);
    }
    if after == before {
        return None;
    }
    let status = json!({ "conditions": Some(after).filter(|all| !all.is_empty()) });
    let body = json!({"metadata": txn::preconditions(&claim.meta), "status": status});
    Some(txn::patch_object_status(&object_ref(claim), body))
}

pub(super) fn is_filling_up(claim: &CachedClaim) -> bool {
    let status = claim.object.status.iter();
    let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == FILLING_UP)
}
