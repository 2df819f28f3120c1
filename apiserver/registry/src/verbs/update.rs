//! PUT: replaces an object. Patches also end here, after they are applied.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::body::BodyMediaType;
use stoa_objects::metadata;
use stoa_objects::status::{StatusCause, StatusError};

use super::prepare::merge;
use super::{PlannedResult, ResultBody, create, delete, fields, size, validation, versions};
use crate::kinds;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::verbs::admit;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Replaces the object, or its status.
///
/// # Errors
/// 400, 403, 404, 409, 422.
pub(crate) fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    let creates = resource.create_on_update && write.subresource.is_empty();
    if creates && staged.read(&write.key()).is_none() {
        return create::run(staged, write, context);
    }
    let old = versions::existing(staged, write, context)?;
    let (mut new, warnings) = validation::decode(resource, write.input.clone(), write.validation)?;
    if metadata::text(&new, "resourceVersion") == "0" {
        metadata::map_mut(&mut new).remove("resourceVersion");
    }
    let unversioned = metadata::text(&new, "resourceVersion").is_empty();
    let versioned = !metadata::text(&old, "resourceVersion").is_empty();
    if unversioned && versioned && !resource.unconditional_update {
        const TEXT: &str = "0: must be specified for an update";
        let cause = StatusCause::invalid_because("metadata.resourceVersion", TEXT);
        // In Kubernetes the storage layer refuses this, and it knows only the resource, not the
        // kind.
        return Err(StatusError::invalid(
            &resource.group,
            &resource.plural,
            &write.name,
            vec![cause],
        ));
    }
    replace(staged, write, &old, new, warnings, context)
}

/// Plans to replace `old` by `new`, after all checks.
///
/// # Errors
/// 400, 409, 422.
pub(crate) fn replace(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    old: &Arc<Value>,
    mut new: Value,
    warnings: Vec<String>,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    check_identity(write, old, &new)?;
    size::check(&new, Some(old), context)?;
    let owners = metadata::map_mut(&mut new).remove("managedFields");
    let mut object = merge(write, old, new, context)?;
    fields::on_update(write, old, object.bookkeeping_mut(), owners, context)?;
    let (new, mut warnings) = admit::run(AdmissionAttributes {
        staged,
        write,
        context,
        object,
        old: Some(old),
        warnings,
    })?;
    size::check(&new, Some(old), context)?;
    warnings.extend(deletion_warning(write, old, &new, context));
    store(staged, write, new.into_json(), warnings, context)
}

/// Returns a warning if the object is being deleted, so that the change will be lost. An apply gets
/// it even if it changes nothing, because the user wants the object to exist.
fn deletion_warning(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    context: &WriteContext<'_>,
) -> Option<String> {
    let resource = &write.resource;
    let is_own = write.subresource.is_empty() && !context.user.is_system();
    if !is_own || !metadata::is_deleting(old) {
        return None;
    }
    let is_applied = matches!(
        write.action,
        WriteAction::Patch(BodyMediaType::Apply) | WriteAction::Apply
    );
    let config = write.input.value.as_object().into_iter().flatten();
    let mut body =
        config.filter(|(key, _)| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata"));
    let is_lost = validation::differs_beyond_status(resource, old, new)
        || is_applied && body.next().is_some();
    is_lost.then(|| {
        let gr = resource.group_resource();
        let name = &write.name;
        format!(
            "{gr} \"{name}\" is being deleted, so this change will be lost: write it again once \
             it is gone"
        )
    })
}

/// Checks that name, namespace and uid are unchanged, and that the version is the present one.
fn check_identity(write: &ObjectWrite, old: &Value, new: &Value) -> Result<(), StatusError> {
    let gr = write.resource.group_resource();
    for field in ["name", "namespace"] {
        let is = metadata::text(old, field);
        let wanted = metadata::text(new, field);
        if !wanted.is_empty() && wanted != is {
            let text = format!(
                "the {field} of the object ({wanted}) does not match the {field} on the URL ({is})"
            );
            return Err(StatusError::bad_request(text));
        }
    }
    let is = metadata::text(old, "uid");
    let wanted = metadata::text(new, "uid");
    if !wanted.is_empty() && wanted != is {
        let text =
            format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {is}");
        return Err(StatusError::conflict(&gr, &write.name, &text));
    }
    let is = metadata::text(old, "resourceVersion");
    let wanted = metadata::text(new, "resourceVersion");
    if !wanted.is_empty() && wanted != is {
        return Err(StatusError::modified(&gr, &write.name));
    }
    Ok(())
}

/// Plans to store the object, or to remove it if nothing keeps it.
fn store(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    new: Value,
    warnings: Vec<String>,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let key: Bytes = write.key();
    if metadata::is_deleting(&new) && kinds::strategy(write.resource.id()).is_released(&new) {
        delete::remove(staged, &key);
        let resource = Arc::clone(&write.resource);
        return Ok(PlannedResult {
            code: 200,
            body: ResultBody::Versioned(key, new),
            resource,
            warnings,
        });
    }
    versions::put(staged, write, context, &key, new)?;
    Ok(PlannedResult::stored(write, 200, key, warnings))
}
