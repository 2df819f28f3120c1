//! PUT: replaces an object. Patches also end here, after they are applied.

use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::apps::v1::Deployment;
use objects::body::BodyMediaType;
use objects::metadata;
use objects::registry::SpecialKind;
use objects::status::{StatusCause, StatusError};
use serde_json::{Value, json};

use super::{PlannedResult, ResultBody, create, delete, fields, validation, versions};
use crate::staged_txn::StagedTxn;
use crate::verbs::admit;
use crate::write::{ObjectWrite, WriteAction, WriteContext};
use crate::{kinds, plugins};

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
    let (new, warnings) = validation::decode(resource, write.input.clone(), write.validation)?;
    let unversioned = metadata::text(&new, "resourceVersion").is_empty();
    let versioned = !metadata::text(&old, "resourceVersion").is_empty();
    if unversioned && versioned && !resource.unconditional_update {
        const TEXT: &str = "Invalid value: 0: must be specified for an update";
        let cause = StatusCause::new("metadata.resourceVersion", TEXT);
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
    mut warnings: Vec<String>,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    check_identity(write, old, &new)?;
    let owners = metadata::map_mut(&mut new).remove("managedFields");
    merge(write, old, &mut new, context)?;
    fields::on_update(write, old, &mut new, owners, context);
    if resource.special == SpecialKind::Event {
        // The update may change which object an event is about.
        context.check_owner(staged, resource, &new)?;
    }
    warnings.extend(admit::mutate(staged, write, context, &mut new, Some(old))?);
    if write.subresource.is_empty() {
        // Admission may have filled in what the request left out.
        if resource.generation && !starts_generation(write, old, &new, context) {
            new["metadata"]["generation"] = old["metadata"]["generation"].clone();
        }
        crate::plugins::spec_change::apply_spec_change(
            staged,
            resource,
            &mut new,
            old,
            context.user,
        )?;
    }
    validation::check(resource, &new, Some(old))?;
    if write.subresource.is_empty() {
        crate::plugins::login::admit(staged, write, context, &mut new, Some(old))?;
        crate::plugins::pool::check(staged, resource, &new, Some(old))?;
        crate::plugins::service::admit(staged, write, context, &mut new, Some(old))?;
    }
    warnings.extend(admit::validate(staged, write, context, &new, Some(old))?);
    warnings.extend(deletion_warning(write, old, &new, context));
    store(staged, write, new, warnings, context)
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
        let (gr, name) = (resource.group_resource(), &write.name);
        format!(
            "{gr} \"{name}\" is being deleted, so this change will be lost: write it again once \
             it is gone"
        )
    })
}

/// Restores the fields of `old` that this subresource cannot change.
///
/// # Errors
/// 422.
pub(crate) fn merge(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    match write.subresource.as_str() {
        "status" => {
            *new = with_labels_and_annotations(write, with_status(old, new), new, context);
            complete_status(write, old, new, context)?;
        }
        "resize" | "ephemeralcontainers" => {
            let spec = new["spec"].take();
            *new = old.clone();
            new["spec"] = spec;
        }
        "finalize" => *new = with_finalizers(old, new),
        "approval" => {
            let approved = crate::kinds::csr::on_approval(write, old, new, context)?;
            *new = with_labels_and_annotations(write, approved, new, context);
        }
        _ => return merge_main_resource(write, old, new, context),
    }
    if let Some(strategy) = kinds::find(&write.resource) {
        strategy.on_update(new, old, &write.subresource)?;
        if write.resource.generation && new["spec"] != old["spec"] {
            metadata::increment_generation(new);
        }
    }
    Ok(())
}

/// Applies a kind's own rules to a status that a client has written.
pub(super) fn complete_status(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    crate::kinds::task::queue_time::restore(write, new, old);
    if write.resource.special == SpecialKind::Task {
        crate::kinds::task::on_status(&write.resource, new, old, context.user)?;
        crate::kinds::task::queue_updates(new, old, context.now);
        crate::kinds::task::progress::on_state_change(new, old);
    }
    if write.resource.special == SpecialKind::Csr {
        crate::kinds::csr::on_status(write, old, new, context)?;
    }
    if write.is_service() {
        kinds::network::service::fill_condition_times(new);
    }
    Ok(())
}

/// Restores metadata that never changes, and the status, in an update of the object itself.
fn merge_main_resource(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let resource = &write.resource;
    metadata::restore_immutable(old, new);
    if resource.subresources.status {
        set_status(new, old.get("status"));
    }
    crate::plugins::on_update(resource, new, old, context.user)?;
    crate::plugins::security::keep_namespace_user(resource, new, old);
    if metadata::is_deleting(old) {
        if resource.special == SpecialKind::Definition && !context.user.is_system() {
            crate::kinds::definition::keep_cleanup(old, new);
        }
        check_finalizers(write, old, new)?;
    }
    if resource.generation && starts_generation(write, old, new, context) {
        metadata::increment_generation(new);
    }
    Ok(())
}

/// A user's annotations on a Deployment count too, because its controller copies them.
fn starts_generation(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    context: &WriteContext<'_>,
) -> bool {
    validation::differs_beyond_status(&write.resource, old, new)
        || kinds::is::<Deployment>(&write.resource)
            && !context.user.is_system()
            && old["metadata"]["annotations"] != new["metadata"]["annotations"]
}

/// Checks that name, namespace and uid are unchanged, and that the version is the present one.
fn check_identity(write: &ObjectWrite, old: &Value, new: &Value) -> Result<(), StatusError> {
    let gr = write.resource.group_resource();
    for field in ["name", "namespace"] {
        let (is, wanted) = (metadata::text(old, field), metadata::text(new, field));
        if !wanted.is_empty() && wanted != is {
            let text = format!(
                "the {field} of the object ({wanted}) does not match the {field} on the URL ({is})"
            );
            return Err(StatusError::bad_request(text));
        }
    }
    let (is, wanted) = (metadata::text(old, "uid"), metadata::text(new, "uid"));
    if !wanted.is_empty() && wanted != is {
        let text =
            format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {is}");
        return Err(StatusError::conflict(&gr, &write.name, &text));
    }
    let (is, wanted) = (
        metadata::text(old, "resourceVersion"),
        metadata::text(new, "resourceVersion"),
    );
    if !wanted.is_empty() && wanted != is {
        return Err(StatusError::modified(&gr, &write.name));
    }
    Ok(())
}

/// Checks that an object which is being deleted gets no new finalizers.
fn check_finalizers(write: &ObjectWrite, old: &Value, new: &Value) -> Result<(), StatusError> {
    let before = metadata::finalizers(old);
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
    let (group, kind) = (&write.resource.group, &write.resource.kind);
    Err(StatusError::invalid(group, kind, &write.name, vec![cause]))
}

fn with_status(old: &Value, new: &Value) -> Value {
    let mut object = old.clone();
    set_status(&mut object, new.get("status"));
    object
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
    let has_revision =
        kinds::is::<Deployment>(&write.resource) && body["metadata"]["annotations"].is_object();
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
    if write.resource.special == SpecialKind::Namespace {
        crate::kinds::namespace::set_name_label(&mut object);
    }
    object
}

fn set_status(object: &mut Value, status: Option<&Value>) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    match status {
        Some(status) if !status.is_null() => _ = map.insert("status".into(), status.clone()),
        Some(_) | None => _ = map.remove("status"),
    }
}

/// `namespaces/NAME/finalize` changes only `spec.finalizers`.
fn with_finalizers(old: &Value, new: &Value) -> Value {
    let mut object = old.clone();
    let wanted = new
        .pointer("/spec/finalizers")
        .cloned()
        .unwrap_or_else(|| json!([]));
    object["spec"] = json!({ "finalizers": wanted });
    object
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
    if metadata::is_deleting(&new) && is_released(write, &new) {
        delete::remove(staged, &key);
        let resource = Arc::clone(&write.resource);
        return Ok(PlannedResult {
            code: 200,
            body: ResultBody::Removed(key, new),
            resource,
            warnings,
        });
    }
    versions::put(staged, write, context, &key, new)?;
    Ok(PlannedResult::stored(write, 200, key, warnings))
}

fn is_released(write: &ObjectWrite, object: &Value) -> bool {
    if write.resource.special == SpecialKind::Namespace {
        crate::kinds::namespace::is_released(object)
    } else {
        metadata::finalizers(object).is_empty()
            && crate::kinds::pod::pair::remaining_grace_s(object) == 0
    }
}
