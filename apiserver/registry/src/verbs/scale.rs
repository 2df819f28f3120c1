//! `/scale`: the autoscaling/v1 Scale subresource, which exposes an object's number of replicas.

use serde_json::{Value, json};
use stoa_objects::body::BodyMediaType;
use stoa_objects::metadata;
use stoa_objects::registry::{ResourceDescriptor, ResourceOrigin, ScalePaths};
use stoa_objects::status::{StatusCause, StatusError};

use super::{
    PlannedResult, ResultBody, admit, apply as apply_verb, patch_formats, update, versions,
};
use crate::kinds;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

const KIND: (&str, &str) = ("autoscaling/v1", "Scale");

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
    // A write can set a number that the object lacks.
    let before = read(resource, &old).or_else(|_| {
        let mut zero = Value::clone(&old);
        json_patch::merge(&mut zero, &changed_fields(write, &Value::Null)?);
        read(resource, &zero)
    })?;
    let scale = requested(write, &before)?;
    let (scale, mut warnings) =
        admit::subresource(staged, write, context, KIND, scale, Some(&before))?;
    // An apply that omits the number does not come to own it.
    let applies_number = write.action == WriteAction::Patch(BodyMediaType::Apply)
        && !write.input.value["spec"]["replicas"].is_null();
    let result = if applies_number {
        apply_verb::merge_into(staged, write, &old, &configuration(write, &scale)?, context)?
    } else {
        let mut new = Value::clone(&old);
        json_patch::merge(&mut new, &changed_fields(write, &scale)?);
        update::replace(staged, write, &old, new, Vec::new(), context)?
    };
    let mut after = before;
    after["spec"]["replicas"] = replicas(write, &scale)?.into();
    warnings.extend(result.warnings);
    Ok(PlannedResult {
        body: ResultBody::Versioned(write.key(), after),
        warnings,
        ..result
    })
}

/// Returns the Scale that the request wants.
fn requested(write: &ObjectWrite, before: &Value) -> Result<Value, StatusError> {
    let mut scale = before.clone();
    let WriteAction::Patch(media) = write.action else {
        scale["spec"]["replicas"] = 0.into();
        json_patch::merge(&mut scale, &write.input.value);
        return Ok(scale);
    };
    if media == BodyMediaType::Apply {
        apply_verb::check_kind(KIND.0, KIND.1, &write.input.value)?;
        json_patch::merge(&mut scale, &write.input.value);
    } else {
        patch_formats::apply_to(write, media, &mut scale)?;
    }
    Ok(scale)
}

fn replicas(write: &ObjectWrite, scale: &Value) -> Result<i64, StatusError> {
    let given = &scale["spec"]["replicas"];
    let number = if given.is_null() {
        Some(0.0)
    } else {
        given.as_f64()
    };
    if let Some(number) =
        number.filter(|number| number.fract() == 0.0 && (0.0..=i32::MAX.into()).contains(number))
    {
        return Ok(number as i64);
    }
    let detail = "should be a non-negative integer";
    let cause = StatusCause::invalid("spec.replicas", given, detail);
    Err(StatusError::invalid(
        "autoscaling",
        "Scale",
        &write.name,
        vec![cause],
    ))
}

/// Returns a configuration of the object that contains only the number.
fn configuration(write: &ObjectWrite, scale: &Value) -> Result<Value, StatusError> {
    let mut config = changed_fields(write, scale)?;
    config["apiVersion"] = write.resource.api_version().into();
    config["kind"] = write.resource.kind.as_str().into();
    Ok(config)
}

/// Returns the number at its path in the object, and the version that the request expects.
fn changed_fields(write: &ObjectWrite, scale: &Value) -> Result<Value, StatusError> {
    let number = Value::from(replicas(write, scale)?);
    let names = paths(&write.resource)?
        .spec
        .split('.')
        .filter(|name| !name.is_empty());
    let mut fields = names
        .rev()
        .fold(number, |below, name| json!({ name: below }));
    let version = metadata::text(scale, "resourceVersion");
    if !version.is_empty() {
        fields["metadata"] = json!({"resourceVersion": version});
    }
    Ok(fields)
}
