//! The warning for a claim that may not get its data back after a restore.

use kube::ResourceExt;
use stoa_manifests::storage::{self, BIND_COMPLETED_ANNOTATION};

use super::{CachedClaim, event};
use crate::effect::EventRecord;
use crate::object_cache::ObjectCache;

/// Velero puts it on every object that it restores.
const VELERO_LABEL: &str = "velero.io/restore-name";

/// Returns the warning for an unbound claim that may have had data.
pub(super) fn empty_volume_event(cache: &ObjectCache, claim: &CachedClaim) -> Option<EventRecord> {
    let object = &claim.object;
    if storage::volume_name(object).is_some()
        || storage::has_data_source(object)
        || storage::awaits_import(object)
    {
        return None;
    }
    let is_copy = object.labels().contains_key(VELERO_LABEL)
        || object.annotations().contains_key(BIND_COMPLETED_ANNOTATION);
    let message = if let Some(volume) = retained_volume(cache, claim) {
        format!(
            "the claim does not get the data of an earlier claim of its name, which the \
             PersistentVolume {volume} retains; see `stoa why pv/{volume}`"
        )
    } else if is_copy {
        "the claim was restored without its data, so its volume starts empty; fill it with your backup \
         tool, or with `stoa claim import`"
            .to_owned()
    } else {
        let recovery = &cache.recovery;
        recovery.restore.as_ref()?;
        let mut agents = cache.agents.iter();
        let agent = agents.find(|agent| {
            recovery.lacks_inventory(agent.cluster.as_deref(), agent.meta.created_at.ms())
        })?;
        format!(
            "the cluster was restored, and agent {} has not reported its volumes; unless it does so \
             first, the claim gets an empty volume, even if it had data there",
            agent.name
        )
    };
    Some(EventRecord {
        warning: true,
        ..event(claim, "EmptyVolume", message)
    })
}

/// Returns the name of a volume that an earlier claim of this name has left. Its phase may not have
/// reached the cache yet.
fn retained_volume<'a>(cache: &'a ObjectCache, claim: &CachedClaim) -> Option<&'a str> {
    let own = &claim.object.metadata;
    cache.persistent_volumes.iter().find_map(|volume| {
        let spec = volume.object.spec.as_ref()?;
        let to = spec.claim_ref.as_ref()?;
        let is_left = (&to.namespace, &to.name) == (&own.namespace, &own.name)
            && !storage::is_reserved_for(&volume.object, &claim.object)
            && spec.persistent_volume_reclaim_policy.as_deref() == Some("Retain");
        is_left.then_some(&*volume.key.name)
    })
}
