//! Builds the garbage collector's write operations.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use manifests::bundle::{TransactionOperation, TransactionVerb};
use serde_json::{Value, json};

use crate::model::{CachedMeta, FOREGROUND_FINALIZER, ORPHAN_FINALIZER, ObjectKey, ObjectRef};
use crate::ops;

/// Deletes a dependent, in the foreground if `first` is set. The object's own orphan or foreground
/// finalizer is honoured.
pub(super) fn remove(object: &ObjectRef, meta: &CachedMeta, first: bool) -> TransactionOperation {
    let has = |finalizer: &str| meta.finalizers.iter().any(|f| f == finalizer);
    let policy = match (has(ORPHAN_FINALIZER), first || has(FOREGROUND_FINALIZER)) {
        (true, _) => "Orphan",
        (false, true) => "Foreground",
        (false, false) => "Background",
    };
    let mut operation = ops::delete_of(ops::object_target(object), &meta.uid, None);
    operation.body["propagationPolicy"] = policy.into();
    operation
}

pub(super) fn unfinalize(
    object: &ObjectRef,
    meta: &CachedMeta,
    finalizer: &str,
) -> TransactionOperation {
    let kept: Vec<&String> = meta.finalizers.iter().filter(|f| *f != finalizer).collect();
    metadata(object, meta, "finalizers", json!(kept))
}

/// Removes these owner references from a dependent.
pub(super) fn remove_owners(
    object: &ObjectRef,
    meta: &CachedMeta,
    owners: &[&str],
) -> TransactionOperation {
    let kept = meta.owners.iter().filter(|o| !owners.contains(&&*o.uid));
    let kept: Vec<&OwnerReference> = kept.collect();
    metadata(object, meta, "ownerReferences", json!(kept))
}

fn metadata(
    object: &ObjectRef,
    meta: &CachedMeta,
    field: &str,
    value: Value,
) -> TransactionOperation {
    let mut metadata = ops::unchanged(meta);
    metadata[field] = value;
    ops::patch_object(object, json!({ "metadata": metadata }))
}

/// Builds an Event about an object of any kind. A newer message overwrites it.
pub(super) fn event(of: &ObjectRef, uid: &str, message: &str, now_ms: u64) -> TransactionOperation {
    let name = format!("{}.{uid}", of.resource_type.plural);
    let namespace = match &*of.key.namespace {
        // As in Kubernetes.
        "" => "default",
        namespace => namespace,
    };
    let now = ops::time(now_ms);
    let mut involved = json!({
        "apiVersion": of.resource_type.api_version,
        "kind": of.resource_type.kind,
        "name": &*of.key.name,
        "uid": uid,
    });
    if of.resource_type.namespaced {
        involved["namespace"] = namespace.into();
    }
    TransactionOperation {
        target: ops::core("events", &ObjectKey::new(namespace, &name)),
        subresource: None,
        verb: TransactionVerb::Apply,
        body: json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": { "name": name, "namespace": namespace },
            "involvedObject": involved,
            "reason": "DeletionWaits",
            "message": message,
            "type": "Warning",
            "source": { "component": "stoa-controllers" },
            "count": 1,
            "firstTimestamp": now,
            "lastTimestamp": now,
        }),
    }
}
