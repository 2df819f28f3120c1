//! Builds the operations of transactions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Serialize;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::API_VERSION;

use crate::model::{CachedMeta, CachedTask, ObjectKey, ObjectRef};
use crate::time::UnixMillis;

/// Returns the target for a `stoa.dev/v1` object.
fn target(resource: &str, namespace: Option<&str>, name: &str) -> TransactionTarget {
    TransactionTarget {
        api_version: API_VERSION.to_owned(),
        resource: resource.to_owned(),
        namespace: namespace.map(ToOwned::to_owned),
        name: name.to_owned(),
    }
}

/// Returns the target for a namespaced core/v1 object.
pub(crate) fn core_target(resource: &str, key: &ObjectKey) -> TransactionTarget {
    TransactionTarget {
        api_version: "v1".to_owned(),
        ..target(resource, Some(&key.namespace), &key.name)
    }
}

/// Returns the target for an object of any kind.
pub(crate) fn object_target(object: &ObjectRef) -> TransactionTarget {
    let namespace = object
        .resource_type
        .namespaced
        .then_some(&*object.key.namespace);
    TransactionTarget {
        api_version: object.resource_type.api_version.clone(),
        ..target(&object.resource_type.plural, namespace, &object.key.name)
    }
}

/// POST of a whole object.
pub(crate) fn create(resource: &str, key: &ObjectKey, body: Value) -> TransactionOperation {
    let target = target(resource, Some(&key.namespace), &key.name);
    TransactionOperation {
        target,
        subresource: None,
        verb: TransactionVerb::Create,
        body,
    }
}

/// Merge patch of an object in a namespace.
pub(crate) fn patch(resource: &str, key: &ObjectKey, body: Value) -> TransactionOperation {
    let target = target(resource, Some(&key.namespace), &key.name);
    TransactionOperation {
        target,
        subresource: None,
        verb: TransactionVerb::Patch,
        body,
    }
}

/// Merge patch of the status of an object in a namespace.
pub(crate) fn patch_status(resource: &str, key: &ObjectKey, body: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some("status".to_owned()),
        ..patch(resource, key, body)
    }
}

/// Merge patch of any object.
pub(crate) fn patch_object(object: &ObjectRef, body: Value) -> TransactionOperation {
    TransactionOperation {
        target: object_target(object),
        subresource: None,
        verb: TransactionVerb::Patch,
        body,
    }
}

/// Merge patch of the status of any object.
pub(crate) fn patch_object_status(object: &ObjectRef, body: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some("status".to_owned()),
        ..patch_object(object, body)
    }
}

/// DELETE with preconditions on the uid and, if given, the resourceVersion.
pub(crate) fn delete(
    resource: &str,
    key: &ObjectKey,
    uid: &str,
    version: Option<u64>,
) -> TransactionOperation {
    delete_target(
        target(resource, Some(&key.namespace), &key.name),
        uid,
        version,
    )
}

/// Like `delete`, for any target.
pub(crate) fn delete_target(
    target: TransactionTarget,
    uid: &str,
    version: Option<u64>,
) -> TransactionOperation {
    let mut preconditions = json!({});
    if !uid.is_empty() {
        preconditions["uid"] = uid.into();
    }
    if let Some(version) = version {
        preconditions["resourceVersion"] = version.to_string().into();
    }
    let body = json!({
        "kind": "DeleteOptions",
        "apiVersion": "v1",
        "preconditions": preconditions,
        "propagationPolicy": "Background",
    });
    TransactionOperation {
        target,
        subresource: None,
        verb: TransactionVerb::Delete,
        body,
    }
}

/// Returns patch metadata that makes the patch fail if the task has changed.
pub(crate) fn task_preconditions(task: &CachedTask) -> Value {
    preconditions(&task.meta)
}

/// Returns patch metadata that makes the patch fail if the object has changed.
pub(crate) fn preconditions(meta: &CachedMeta) -> Value {
    json!({ "uid": meta.uid, "resourceVersion": meta.version.to_string() })
}

/// Formats a `MicroTime`: RFC 3339 with microseconds.
#[must_use]
pub fn format_micro_time(at: impl Into<UnixMillis>) -> String {
    format!("{:.6}", timestamp(at))
}

/// Formats a `Time`: RFC 3339 in whole seconds.
#[must_use]
pub fn format_time(at: impl Into<UnixMillis>) -> String {
    format!("{:.0}", timestamp(at))
}

/// Returns a `Time` truncated to whole seconds, as used in conditions.
pub(crate) fn condition_time(at: UnixMillis) -> Time {
    Time(timestamp(at.whole_second()))
}

/// Converts an instant, saturating at the latest time.
pub fn timestamp(at: impl Into<UnixMillis>) -> jiff::Timestamp {
    i64::try_from(at.into().ms())
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .unwrap_or(jiff::Timestamp::MAX)
}

/// Returns the merge patch from `before` to `after`. Removed fields are set to null, since omitted
/// ones would be kept.
pub(crate) fn merge_patch(before: &impl Serialize, after: &impl Serialize) -> Value {
    fn add_nulls(before: &Value, after: &mut Value) {
        if let Some(before) = before.as_object()
            && let Some(after) = after.as_object_mut()
        {
            for (name, old) in before {
                add_nulls(old, after.entry(name).or_insert(Value::Null));
            }
        }
    }
    let mut patch = json!(after);
    add_nulls(&json!(before), &mut patch);
    patch
}

/// Returns the patch that replaces a task's `status.waiting`.
pub(crate) fn explanation_patch(explanation: &Explanation) -> Value {
    // A merge patch keeps omitted fields, so send empty ones as explicit nulls.
    json!({
        "summary": explanation.summary,
        "waitsFor": explanation.waits_for,
        "refusals": explanation.refusals,
        "notes": explanation.notes,
        "earliestStart": explanation.earliest_start,
        "held": explanation.held,
        "planned": explanation.planned.as_ref().map(|start| json!({ "agent": start.agent, "end": start.end })),
    })
}
