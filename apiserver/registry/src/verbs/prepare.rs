//! Makes the object to store out of the one that was written: before admission, and again after a
//! webhook or a policy has changed it.

use std::collections::BTreeSet;

use serde_json::Value;
use stoa_objects::metadata;
use stoa_objects::status::{StatusCause, StatusError};

use super::validation;
use crate::draft::DraftObject;
use crate::kinds::{self, ObjectChange};
use crate::plugins::AdmissionAttributes;
use crate::write::{ObjectWrite, WriteContext};

/// Keeps the generation if admission has filled in all that the request left out.
pub(super) fn settle_generation(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if let Some(old) = request.old
        && request.write.resource.generation
        && !starts_generation(request.write, old, &request.object, request.context)
    {
        request.object.bookkeeping_mut()["metadata"]["generation"] =
            old["metadata"]["generation"].clone();
    }
    Ok(())
}

/// Restores the fields of `old` that this subresource cannot change, and applies the kind's rules.
///
/// # Errors
/// 422.
pub(crate) fn merge(
    write: &ObjectWrite,
    old: &Value,
    mut body: Value,
    context: &WriteContext<'_>,
) -> Result<DraftObject, StatusError> {
    let subresource = write.subresource.as_str();
    let part = match subresource {
        "" | "scale" => return merge_main_resource(write, old, body, context),
        "status" | "approval" => "status",
        _ => "spec",
    };
    let mut new = old.clone();
    set_part(&mut new, part, body[part].take());
    if part == "status" {
        new = with_labels_and_annotations(write, new, &body, context);
    }
    let mut new = DraftObject::from(new);
    let change = ObjectChange {
        subresource,
        ..ObjectChange::new(write, context, Some(old))
    };
    change.prepare(&mut new)?;
    if write.resource.generation && new["spec"] != old["spec"] {
        metadata::increment_generation(new.bookkeeping_mut());
    }
    Ok(new)
}

/// Restores metadata that never changes, and the status, in an update of the object itself.
fn merge_main_resource(
    write: &ObjectWrite,
    old: &Value,
    mut new: Value,
    context: &WriteContext<'_>,
) -> Result<DraftObject, StatusError> {
    metadata::restore_immutable(old, &mut new);
    if write.resource.subresources.status {
        set_part(&mut new, "status", old["status"].clone());
    }
    let mut new = DraftObject::from(new);
    ObjectChange::new(write, context, Some(old)).prepare(&mut new)?;
    if metadata::is_deleting(old) {
        check_finalizers(write, old, &new)?;
    }
    if write.resource.generation && starts_generation(write, old, &new, context) {
        metadata::increment_generation(new.bookkeeping_mut());
    }
    Ok(new)
}

fn starts_generation(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    context: &WriteContext<'_>,
) -> bool {
    validation::differs_beyond_status(&write.resource, old, new)
        || kinds::strategy(write.resource.id()).controller_uses_annotations
            && !context.user.is_system()
            && old["metadata"]["annotations"] != new["metadata"]["annotations"]
}

/// Checks that an object which is being deleted gets no new finalizers.
fn check_finalizers(write: &ObjectWrite, old: &Value, new: &Value) -> Result<(), StatusError> {
    let before = BTreeSet::from_iter(metadata::finalizers(old));
    let added: Vec<String> = metadata::finalizers(new)
        .into_iter()
        .filter(|f| !before.contains(f))
        .collect();
    if added.is_empty() {
        return Ok(());
    }
    let text = format!(
        "no new finalizers can be added if the object is being deleted, found new finalizers {added:?}"
    );
    let cause = StatusCause::forbidden("metadata.finalizers", &text);
    let group = &write.resource.group;
    let kind = &write.resource.kind;
    Err(StatusError::invalid(group, kind, &write.name, vec![cause]))
}

/// Copies labels and annotations from the body of a status write, if the kind allows that. The
/// cluster's own components send only the status, so they never change them, except that the
/// controller of a Deployment writes its revision this way.
fn with_labels_and_annotations(
    write: &ObjectWrite,
    mut object: Value,
    body: &Value,
    context: &WriteContext<'_>,
) -> Value {
    let has_revision = kinds::strategy(write.resource.id()).controller_uses_annotations
        && body["metadata"]["annotations"].is_object();
    if !write.resource.status_writes_metadata() || context.user.is_system() && !has_revision {
        return object;
    }
    let metadata = metadata::map_mut(&mut object);
    for field in ["labels", "annotations"] {
        match body["metadata"].get(field) {
            Some(given) => metadata.insert(field.into(), given.clone()),
            None => metadata.remove(field),
        };
    }
    object
}

/// Replaces the spec or the status. Null removes it.
fn set_part(object: &mut Value, part: &str, value: Value) {
    if let Some(map) = object.as_object_mut() {
        if value.is_null() {
            map.remove(part)
        } else {
            map.insert(part.into(), value)
        };
    }
}

/// Drops the status of a new object, and applies the rules of its kind.
pub(super) fn apply_strategy(
    write: &ObjectWrite,
    mut object: Value,
    context: &WriteContext<'_>,
) -> Result<DraftObject, StatusError> {
    if write.resource.subresources.status {
        object.as_object_mut().and_then(|map| map.remove("status"));
    }
    let mut object = object.into();
    ObjectChange::new(write, context, None).prepare(&mut object)?;
    Ok(object)
}
