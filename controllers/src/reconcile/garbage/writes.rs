//! Builds the garbage collector's write operations.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};
use stoa_client::recorder::{EventReport, event_operation, event_source, object_reference};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::wire::DELETING_CONTROLLER;

use crate::model::{CachedMeta, FOREGROUND_FINALIZER, ORPHAN_FINALIZER, ObjectRef};
use crate::recorder::COMPONENT;
use crate::time::UnixMillis;
use crate::txn;

/// Returns the operation that deletes a dependent, in the foreground if `foreground` is set. An
/// orphan or foreground finalizer on the dependent takes precedence in choosing the propagation
/// policy.
pub(super) fn delete(
    object: &ObjectRef,
    meta: &CachedMeta,
    foreground: bool,
) -> TransactionOperation {
    let has = |finalizer: &str| meta.finalizers.iter().any(|f| f == finalizer);
    let policy = match (
        has(ORPHAN_FINALIZER),
        foreground || has(FOREGROUND_FINALIZER),
    ) {
        (true, _) => "Orphan",
        (false, true) => "Foreground",
        (false, false) => "Background",
    };
    let mut operation = txn::delete_target(txn::object_target(object), &meta.uid, None);
    // It may have been adopted or orphaned a moment ago. Its version changes too often to be the precondition.
    operation.body["preconditions"]["owners"] =
        meta.owners.iter().map(|owner| &*owner.uid).collect();
    operation.body["propagationPolicy"] = policy.into();
    operation.body[DELETING_CONTROLLER] = "generic-garbage-collector".into();
    operation
}

pub(super) fn remove_finalizer(
    object: &ObjectRef,
    meta: &CachedMeta,
    finalizer: &str,
) -> TransactionOperation {
    let kept: Vec<&String> = meta.finalizers.iter().filter(|f| *f != finalizer).collect();
    patch_metadata(object, meta, "finalizers", json!(kept))
}

/// Removes these owner references from a dependent.
pub(super) fn remove_owners(
    object: &ObjectRef,
    meta: &CachedMeta,
    owners: &[&str],
) -> TransactionOperation {
    let kept = meta.owners.iter().filter(|o| !owners.contains(&&*o.uid));
    let kept: Vec<&OwnerReference> = kept.collect();
    patch_metadata(object, meta, "ownerReferences", json!(kept))
}

fn patch_metadata(
    object: &ObjectRef,
    meta: &CachedMeta,
    field: &str,
    value: Value,
) -> TransactionOperation {
    let mut metadata = txn::preconditions(meta);
    metadata[field] = value;
    txn::patch_object(object, json!({ "metadata": metadata }))
}

/// Builds the write of an Event about an object of any kind. Each object has one such Event, so a
/// newer message overwrites the previous one.
pub(super) fn event(
    object: &ObjectRef,
    uid: &str,
    message: &str,
    now: UnixMillis,
) -> TransactionOperation {
    let resource = &object.resource_type;
    let key = &object.key;
    let kind = (&*resource.api_version, &*resource.kind);
    let report = EventReport {
        about: object_reference(kind, (&key.namespace, &key.name), uid),
        is_warning: true,
        reason: "DeletionWaits",
        message: message.to_owned(),
    };
    let name = format!("{}.{uid}", resource.plural);
    let event = report.into_event(name, event_source(COMPONENT, None), txn::timestamp(now));
    event_operation(TransactionVerb::Apply, &event)
}
