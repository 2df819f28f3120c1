//! Expansion of a bound claim. Its request becomes the size of its Volume, and the size that the agent
//! reports becomes the capacity of its PersistentVolume.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::resources::Milli;
use stoa_manifests::storage::{self, STORAGE, VOLUME_NAMESPACE};

use super::{CachedClaim, conditions};
use crate::model::ObjectKey;
use crate::object_cache::{ObjectCache, object_ref};
use crate::time::UnixMillis;
use crate::txn;

/// Returns the next writes for a bound claim.
pub(super) fn operations(
    cache: &ObjectCache,
    claim: &CachedClaim,
    now: UnixMillis,
) -> Vec<TransactionOperation> {
    let name = storage::volume_name(&claim.object).unwrap_or_default();
    let Some(volume) = cache.persistent_volumes.get(&ObjectKey::new("", name)) else {
        return Vec::new();
    };
    let data_name = storage::local_volume_name(&volume.object).unwrap_or(name);
    let data = cache
        .volumes
        .get(&ObjectKey::new(VOLUME_NAMESPACE, data_name));
    let status = data.and_then(|data| data.object.status.as_ref());
    let size = status.and_then(|status| status.size.as_ref()?.parse::<Milli>().ok());
    let capacity = storage::capacity(&volume.object);
    if let Some(size) = size.filter(|size| *size > capacity) {
        let spec = json!({"capacity": {STORAGE: size.bytes_text()}});
        let body = json!({"metadata": txn::preconditions(&volume.meta), "spec": spec});
        return vec![txn::patch_object(&object_ref(&**volume), body)];
    }
    let wanted = storage::requested_size(&claim.object).max(capacity);
    if let Some(data) = data.filter(|data| data.object.requested_size() != wanted) {
        let spec = json!({"size": wanted.bytes_text()});
        let body = json!({"metadata": txn::preconditions(&data.meta), "spec": spec});
        // A quota counts this size, even if the request is lowered while the volume grows.
        let status = json!({"allocatedResources": {STORAGE: wanted.bytes_text()}});
        let allocated = json!({"metadata": txn::preconditions(&claim.meta), "status": status});
        return vec![
            txn::patch_object(&object_ref(&**data), body),
            txn::patch_object_status(&object_ref(claim), allocated),
        ];
    }
    let problem = status.and_then(|status| status.waiting.clone().or(status.message.clone()));
    let message = (wanted > capacity).then(|| match data {
        Some(_) => problem.unwrap_or_else(|| "the volume is being enlarged".to_owned()),
        None => format!("waiting for an administrator to enlarge the PersistentVolume {name}"),
    });
    conditions::update(cache, claim, status, message, now)
        .into_iter()
        .collect()
}
