//! `/scale`: the autoscaling/v1 Scale subresource, which exposes an object's number of replicas.

use std::sync::Arc;

use objects::body::BodyMediaType;
use objects::metadata;
use objects::registry::{ResourceDescriptor, ResourceOrigin, ScalePaths};
use objects::status::{StatusCause, StatusError};
use serde_json::{Value, json};

use super::{PlannedResult, ResultBody, apply as apply_verb, patch, update, versions};
use crate::kinds;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// The Scale of an object.
///
/// # Errors
/// 500 if the object has no number of replicas, as in Kubernetes.
pub fn read(resource: &ResourceDescriptor, object: &Value) -> Result<Value, StatusError> {
    let paths = paths(resource)?;
    let at = |path: &str| object.pointer(&path.replace('.', "/"));
    let wanted = at(&paths.spec).and_then(Value::as_i64);
    let wanted = wanted.ok_or_else(|| {
        StatusError::internal(format!(
            "the spec replicas field {:?} does not exist",
            paths.spec
        ))
    })?;
    let mut status = json!({"replicas": at(&paths.status).and_then(Value::as_i64).unwrap_or(0)});
    if let Some(selector) = paths.selector.as_deref().and_then(at) {
        status["selector"] = match resource.origin {
            ResourceOrigin::BuiltIn => kinds::workloads::format_stored_selector(selector).into(),
            ResourceOrigin::Definition => selector.clone(),
        };
    }
    let mut head = serde_json::Map::new();
    for field in [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ] {
        let text = metadata::text(object, field);
        if !text.is_empty() {
            head.insert(field.into(), text.into());
        }
    }
    Ok(json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": head,
        "spec": {"replicas": wanted}, "status": status,
    }))
}

fn paths(resource: &ResourceDescriptor) -> Result<&ScalePaths, StatusError> {
    resource
        .subresources
        .scale
        .as_ref()
        .ok_or_else(StatusError::no_such_resource)
}

/// Writes the requested number to the object.
///
/// # Errors
/// As an update of the object.
pub(crate) fn write(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    let old = versions::existing(staged, write, context)?;
    if write.action == WriteAction::Patch(BodyMediaType::Apply) {
        return apply(staged, write, &old, context);
    }
    let mut scale = read(resource, &old)?;
    match write.action {
        WriteAction::Patch(media) => _ = patch::apply_to(write, media, &mut scale)?,
        WriteAction::Create
        | WriteAction::Update
        | WriteAction::RewriteMember
        | WriteAction::Apply
        | WriteAction::Delete(_) => {
            scale = write.input.value.clone();
        }
    }
    let replicas = replicas(write, &scale)?;
    let mut new = (*old).clone();
    let path = paths(resource)?.spec.replace('.', "/");
    if let Some(field) = new.pointer_mut(&path) {
        *field = replicas.into();
    }
    let version = metadata::text(&scale, "resourceVersion");
    metadata::map_mut(&mut new).insert("resourceVersion".into(), version.into());
    let result = update::replace(staged, write, &old, new.clone(), Vec::new(), context)?;
    // The new version is known only after the commit.
    metadata::map_mut(&mut new).remove("resourceVersion");
    let body = ResultBody::Value(read(resource, &new)?);
    Ok(PlannedResult {
        body,
        resource: Arc::clone(resource),
        ..result
    })
}

fn replicas(write: &ObjectWrite, scale: &Value) -> Result<i64, StatusError> {
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64);
    let replicas = replicas.unwrap_or(0);
    if replicas >= 0 {
        return Ok(replicas);
    }
    let detail = "should be a non-negative integer";
    let cause = StatusCause::invalid("spec.replicas", &replicas.into(), detail);
    Err(StatusError::invalid(
        "autoscaling",
        "Scale",
        &write.name,
        vec![cause],
    ))
}

/// Applies a Scale as a configuration of the object that contains only the number.
fn apply(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    old: &Arc<Value>,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    let scale = &write.input.value;
    apply_verb::check_kind("autoscaling/v1", "Scale", scale)?;
    let number = Value::from(replicas(write, scale)?);
    let names = paths(resource)?
        .spec
        .split('.')
        .filter(|name| !name.is_empty());
    let mut config = names
        .rev()
        .fold(number, |below, name| json!({ name: below }));
    config["apiVersion"] = resource.api_version().into();
    config["kind"] = resource.kind.as_str().into();
    let version = metadata::text(scale, "resourceVersion");
    if !version.is_empty() {
        config["metadata"] = json!({"resourceVersion": version});
    }
    let result = apply_verb::merge_into(staged, write, old, &config, context)?;
    let mut new = Value::clone(&*versions::existing(staged, write, context)?);
    metadata::map_mut(&mut new).remove("resourceVersion");
    let body = ResultBody::Value(read(resource, &new)?);
    Ok(PlannedResult { body, ..result })
}
