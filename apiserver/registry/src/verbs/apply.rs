//! PATCH `application/apply-patch+yaml`: server-side apply. Creates the object if it does not
//! exist.

use std::sync::Arc;

use serde_json::Value;
use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::managed::apply::Applier;
use stoa_objects::managed::managers::{ManagedFields, ManagerWrite};
use stoa_objects::managed::versions::VersionConverter;
use stoa_objects::managed::{conflict, validate};
use stoa_objects::metadata;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};

use super::versions::ManagerVersions;
use super::{PlannedResult, create, fields, update, validation, versions};
use crate::kinds;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Checks options before anything is read: apply needs a field manager, and only apply can be
/// forced.
///
/// # Errors
/// 422.
pub fn check_options(params: &Params, media: BodyMediaType) -> Result<(), StatusError> {
    const KIND: &str = "PatchOptions";
    let is_apply = media == BodyMediaType::Apply;
    if is_apply && params.field_manager.is_empty() {
        let cause = StatusCause::required("fieldManager", "is required for apply patch");
        return Err(StatusError::invalid_options(KIND, cause));
    }
    if !is_apply && params.force.is_some() {
        let cause = StatusCause::forbidden("force", "may not be specified for non-apply patch");
        return Err(StatusError::invalid_options(KIND, cause));
    }
    Ok(())
}

/// Applies the body: creates the object or merges into it.
///
/// # Errors
/// 400, 404 (status of a missing object), 409 (conflicts), 422, 500 (the body does not fit the
/// schema; Kubernetes' code).
pub(crate) fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let config = &write.input.value;
    check(&write.resource, config)?;
    if write.subresource.is_empty() && staged.read(&write.key()).is_none() {
        return create_object(staged, write, context);
    }
    let old = versions::existing(staged, write, context)?;
    if !has_float(config) {
        return merge_into(staged, write, &old, config, context);
    }
    let mut config = config.clone();
    validation::normalize_numbers(&write.resource, &mut config);
    merge_into(staged, write, &old, &config, context)
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_float),
        Value::Object(fields) => fields.values().any(has_float),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.is_f64(),
    }
}

/// Checks that the body has the URL's kind and version, and no managedFields.
fn check(resource: &ResourceDescriptor, config: &Value) -> Result<(), StatusError> {
    let text = |field: &str| {
        config
            .get(field)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    if !config.is_object() {
        let text =
            "error decoding YAML: the body must be an object with apiVersion, kind and metadata";
        return Err(StatusError::bad_request(text));
    }
    check_kind(&resource.api_version(), &resource.kind, config)?;
    let metadata = config.get("metadata");
    if metadata
        .and_then(|m| m.get("managedFields"))
        .is_some_and(|owners| !owners.is_null())
    {
        return Err(StatusError::bad_request(
            "metadata.managedFields must be nil",
        ));
    }
    let problems = if kinds::strategy(resource.id()).is_confidential {
        validate::problems_without_values(resource.merge_type(), config)
    } else {
        validate::problems(resource.merge_type(), config)
    };
    if problems.is_empty() {
        return Ok(());
    }
    let [name, namespace] = ["name", "namespace"].map(|field| metadata::text(config, field));
    let what = format!(
        "{namespace}/{name}; {}",
        format_gvk(text("apiVersion"), text("kind"))
    );
    let problems = validate::join_problems(&problems);
    Err(StatusError::bare_500(&format!(
        "failed to create typed patch object ({what}): {problems}"
    )))
}

/// Checks that the body names its version and kind.
///
/// # Errors
/// 400.
pub(crate) fn check_kind(api_version: &str, kind: &str, config: &Value) -> Result<(), StatusError> {
    let text = |field: &str| {
        config
            .get(field)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    if (text("apiVersion"), text("kind")) == (api_version, kind) {
        return Ok(());
    }
    let found = format_gvk(text("apiVersion"), text("kind"));
    Err(StatusError::bad_request(format!(
        "invalid object type: {found}"
    )))
}

/// `stoa.dev/v1, Kind=Task`, as Go prints it.
fn format_gvk(api_version: &str, kind: &str) -> String {
    let slash = if api_version.contains('/') { "" } else { "/" };
    format!("{slash}{api_version}, Kind={kind}")
}

fn with_applier<T>(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    with: impl FnOnce(&Applier<'_>) -> T,
) -> T {
    let resource = &write.resource;
    fields::with_manager(write, context, |claim: &ManagerWrite<'_>| {
        with(&Applier {
            type_: resource.merge_type(),
            scope: resource.write_scope(&write.subresource),
            writer: *claim,
        })
    })
}

/// Creates the object. `verbs::run` checks the permission to create.
fn create_object(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let config = &write.input.value;
    let name = metadata::text(config, "name");
    if name.is_empty() {
        let url = &write.name;
        let text = format!(
            "the name of the object ({url} based on URL) was undeterminable: name must be provided"
        );
        return Err(StatusError::bad_request(text));
    }
    let uid = metadata::text(config, "uid");
    if !uid.is_empty() {
        let text = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        return Err(StatusError::conflict(
            &write.resource.group_resource(),
            &write.name,
            &text,
        ));
    }
    let mut object = config.clone();
    with_applier(write, context, |applier| {
        applier.update_last_applied(&mut object, config);
        fields::put(&mut object, applier.create(config).encode());
    });
    let creation = ObjectWrite {
        input: ParsedBody::from_value(object),
        action: write.action.clone(),
        resource: Arc::clone(&write.resource),
        namespace: write.namespace.clone(),
        name: write.name.clone(),
        subresource: String::new(),
        validation: write.validation,
    };
    create::run(staged, &creation, context)
}

/// Merges a configuration into an object.
///
/// # Errors
/// 400, 409, 422.
pub(crate) fn merge_into(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    old: &Arc<Value>,
    config: &Value,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let resource = &write.resource;
    let mut live = (**old).clone();
    // The configuration has the version of the URL.
    resource.to_view(&mut live);
    live["apiVersion"] = resource.api_version().into();
    let before = metadata::map_mut(&mut live).remove("managedFields");
    let managed_fields = ManagedFields::decode(before.as_ref());
    let mut managed_fields = managed_fields.map_err(|error| {
        StatusError::bare_500(&format!("failed to decode managed fields: {error}"))
    })?;
    let is_first = managed_fields.is_empty();
    let converter = ManagerVersions::new(write, context, &managed_fields);
    let other_versions = converter.other_versions();
    managed_fields.adapt_to_schema(resource.merge_type(), other_versions, |version| {
        fields::is_served(write, context, version)
    });
    managed_fields.expand(resource.merge_type(), other_versions, &live);
    let object = with_applier(write, context, |applier| {
        if is_first {
            managed_fields = applier.before_first_apply(&live);
        }
        merged(
            applier,
            &live,
            config,
            managed_fields,
            context.field_manager.force,
            &converter,
        )
    })?;
    drop((live, before));
    let (new, warnings) =
        validation::decode(resource, ParsedBody::from_value(object), write.validation)?;
    update::replace(staged, write, old, new, warnings, context)
}

/// Returns the merged object with its managedFields.
fn merged(
    applier: &Applier<'_>,
    live: &Value,
    config: &Value,
    managed_fields: ManagedFields,
    force: bool,
    converter: &dyn VersionConverter,
) -> Result<Value, StatusError> {
    let again = managed_fields.clone();
    let applied =
        match applier.apply_across_versions(live, config, managed_fields, force, converter)? {
            Ok(applied) => applied,
            Err(conflicts) => {
                let left = applier.real_conflicts(live, conflicts);
                if !left.is_empty() {
                    return Err(conflict::to_status_error(&left));
                }
                let forced = applier.apply_across_versions(live, config, again, true, converter)?;
                forced.map_err(|conflicts| conflict::to_status_error(&conflicts))?
            }
        };
    let (mut object, managed_fields) = applied;
    applier.update_last_applied(&mut object, config);
    fields::put(&mut object, managed_fields.encode());
    Ok(object)
}
