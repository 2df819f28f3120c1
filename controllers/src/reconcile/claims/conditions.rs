//! The conditions of a bound claim. Each is present only while it is true.

use k8s_openapi::api::core::v1::PersistentVolumeClaimCondition;
use manifests::bundle::TransactionOperation;
use manifests::kinds::VolumeStatus;
use serde_json::json;

use super::CachedClaim;
use crate::object_cache::object_ref;
use crate::txn;

/// The condition of a claim whose volume is smaller than it requests.
const RESIZING: &str = "Resizing";

/// The conditions that an agent sets on a Volume, which a claim's owner may not read.
const COPIED: [&str; 2] = ["FileSystemFailed", "SpaceNotReserved"];

/// Returns the write that updates the conditions. `resizing` is the message of `Resizing`.
pub(super) fn update(
    claim: &CachedClaim,
    volume: Option<&VolumeStatus>,
    resizing: Option<String>,
    now_ms: u64,
) -> Option<TransactionOperation> {
    let copied = COPIED.map(|kind| {
        let found = volume.and_then(|status| status.conditions.iter().find(|one| one.kind == kind));
        (kind, found.and_then(|one| one.message.clone()))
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
        if message.is_none() {
            after.retain(|one| one.type_ != kind);
        } else if let Some(present) = after.iter_mut().find(|one| one.type_ == kind) {
            present.message = message;
        } else {
            after.push(PersistentVolumeClaimCondition {
                type_: kind.to_owned(),
                status: "True".to_owned(),
                message,
                last_transition_time: Some(txn::condition_time(now_ms)),
                ..PersistentVolumeClaimCondition::default()
            });
        }
    }
    if after == before {
        return None;
    }
    let status = json!({ "conditions": Some(after).filter(|all| !all.is_empty()) });
    let body = json!({"metadata": txn::preconditions(&claim.meta), "status": status});
    Some(txn::patch_object_status(&object_ref(claim), body))
}
