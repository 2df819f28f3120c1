//! Passes a VolumeAttachment to an agent that can attach or detach it, and takes it from a node whose
//! Agent was deleted or is out of service.
//! An Agent that is only unreachable keeps it: its tasks may still be writing.

use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::csi::{self, ACTING_AGENT_ANNOTATION, UNSTAGE_FINALIZER};
use stoa_manifests::storage::{self, VOLUME_NAMESPACE};

use super::controller_agent;
use crate::model::{CachedVolume, ObjectKey};
use crate::object_cache::{ObjectCache, object_ref};
use crate::txn;

/// On a VolumeAttachment: the size to which its node must enlarge the file system. It only wakes the
/// node, which watches no other object of the volume.
const NODE_EXPANSION_ANNOTATION: &str = "stoa.dev/node-expansion-bytes";

pub(super) fn node_expansion_bytes(volume: &CachedVolume) -> Option<i64> {
    volume
        .object
        .status
        .as_ref()?
        .csi
        .as_ref()?
        .node_expansion_bytes
}

/// Returns the size of a PersistentVolume that a driver's own resizer has enlarged, until its node has too.
pub(super) fn awaited_bytes(cache: &ObjectCache, name: &str) -> Option<u64> {
    let volume = cache.persistent_volume(name)?;
    let to = storage::claim_ref(volume)?;
    let key = ObjectKey::new(to.namespace.as_ref()?, to.name.as_ref()?);
    let is_awaited = csi::awaits_node_expansion(&cache.claims.get(&key)?.object);
    is_awaited.then(|| storage::capacity(volume).floor())
}

/// Returns the next write for a VolumeAttachment.
pub(super) fn operations(
    cache: &ObjectCache,
    key: &ObjectKey,
) -> Option<Vec<TransactionOperation>> {
    let cached = cache.attachments.get(key)?;
    let attachment = &cached.object;
    let object = object_ref(&**cached);
    let volume = csi::attached_volume(attachment)?;
    let is_orphaned = cache
        .agents
        .get(attachment.spec.node_name.as_str())
        .is_none_or(|agent| agent.is_out_of_service());
    let mut metadata = txn::preconditions(&cached.meta);
    if is_orphaned && !cached.meta.deleting {
        let target = txn::object_target(&object);
        return Some(vec![txn::delete_target(target, &cached.meta.uid, None)]);
    } else if !csi::is_held_by_node(attachment) {
        let current = csi::acting_agent(attachment);
        let required = volume.node_affinity.and_then(|affinity| affinity.required);
        let terms = required
            .as_ref()
            .map(|selector| &*selector.node_selector_terms);
        let agent = controller_agent(cache, &attachment.spec.attacher, terms, current);
        let agent = agent.filter(|agent| *agent.name != *current)?;
        metadata["annotations"] = json!({ACTING_AGENT_ANNOTATION: &*agent.name});
    } else if is_orphaned {
        let others = attachment
            .finalizers()
            .iter()
            .filter(|finalizer| *finalizer != UNSTAGE_FINALIZER);
        metadata["finalizers"] = json!(others.collect::<Vec<_>>());
    } else {
        let name = attachment.spec.source.persistent_volume_name.as_ref()?;
        let bytes = match cache.volumes.get(&ObjectKey::new(VOLUME_NAMESPACE, name)) {
            Some(data) => node_expansion_bytes(data)?.to_string(),
            None => awaited_bytes(cache, name)?.to_string(),
        };
        if attachment.annotations().get(NODE_EXPANSION_ANNOTATION) == Some(&bytes) {
            return None;
        }
        metadata["annotations"] = json!({NODE_EXPANSION_ANNOTATION: bytes});
    }
    Some(vec![txn::patch_object(
        &object,
        json!({ "metadata": metadata }),
    )])
}
