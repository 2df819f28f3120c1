//! POST: creates an object.

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::registry::ResourceOrigin;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::prepare::apply_strategy;
use super::{PlannedResult, fields, pilot, pod_copy, size, validation, versions};
use crate::draft::DraftObject;
use crate::draft::pod_template::AdmittedPodTemplate;
use crate::kinds;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::verbs::admit;
use crate::write::{ObjectWrite, WriteContext};

/// How many generated names are tried.
const NAME_ATTEMPTS: u32 = 8;

/// Creates the object of the body.
///
/// # Errors
/// 400, 403, 404 (namespace), 405, 409, 422.
pub(crate) fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let (object, warnings) = prepare(staged, write, context)?;
    // The warnings of a copy would have to be derived again.
    let may_be_copied =
        context.is_batch && warnings.is_empty() && pod_copy::is_candidate(write, context);
    let template = may_be_copied
        .then(|| AdmittedPodTemplate::new(write, &object))
        .flatten();
    let key = store(staged, write, object, context)?;
    staged.decoded_mut(&key).pod_copy = template.as_ref().map(AdmittedPodTemplate::link);
    context.pod_template = template;
    Ok(PlannedResult::stored(write, 201, key, warnings))
}

/// Decodes, defaults and admits the body. Returns the object, whose generated name may still
/// change, and warnings.
///
/// # Errors
/// 400, 403, 405, 422.
pub(crate) fn prepare(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<(DraftObject, Vec<String>), StatusError> {
    let resource = &write.resource;
    // A review is created, but never stored or read.
    if !resource.serves("create") || !resource.serves("get") {
        return Err(write.not_allowed("create"));
    }
    let mut input = write.input.clone();
    pilot::complete(staged, write, context, &mut input.value)?;
    let (mut object, warnings) = validation::decode(resource, input, write.validation)?;
    size::check(&object, None, context)?;
    set_name_and_namespace(write, &mut object)?;
    let has_version = !metadata::text(&object, "resourceVersion").is_empty();
    set_system_metadata(write, &mut object, context)?;
    let mut object = apply_strategy(write, object, context)?;
    fields::on_create(write, object.bookkeeping_mut(), context);
    size::check(&object, None, context)?;
    let admitted = admit::run(AdmissionAttributes {
        staged,
        write,
        context,
        object,
        old: None,
        warnings,
    })?;
    if has_version {
        return Err(StatusError::bare_500(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    Ok(admitted)
}

/// Checks that namespace and name agree with the URL.
fn set_name_and_namespace(write: &ObjectWrite, object: &mut Value) -> Result<(), StatusError> {
    let own = metadata::text(object, "namespace").to_owned();
    match write
        .resource
        .effective_namespace(write.namespace.as_deref())
    {
        Some(namespace) if own.is_empty() || own == namespace => {
            metadata::map_mut(object).insert("namespace".into(), namespace.into());
        }
        Some(_) => {
            const TEXT: &str = "the namespace of the provided object does not match the namespace sent \
                                on the request";
            return Err(StatusError::bad_request(TEXT));
        }
        None if write.resource.namespaced => {
            return Err(StatusError::bad_request(
                "objects of this kind must be created in a namespace",
            ));
        }
        None => _ = metadata::map_mut(object).remove("namespace"),
    }
    let name = metadata::text(object, "name");
    if !write.name.is_empty() && name.is_empty() {
        metadata::map_mut(object).insert("name".into(), write.name.as_str().into());
    } else if !write.name.is_empty() && name != write.name {
        let text = format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            write.name
        );
        return Err(StatusError::bad_request(text));
    }
    Ok(())
}

/// Sets the metadata that only the server writes.
fn set_system_metadata(
    write: &ObjectWrite,
    object: &mut Value,
    context: &mut WriteContext<'_>,
) -> Result<(), StatusError> {
    let base = metadata::text(object, "generateName").to_owned();
    context.generated_name = None;
    if metadata::text(object, "name").is_empty() {
        if base.is_empty() {
            let cause = StatusCause::required("metadata.name", "name or generateName is required");
            let group = &write.resource.group;
            let kind = &write.resource.kind;
            return Err(StatusError::invalid(group, kind, "", vec![cause]));
        }
        let name = context.ids.name(&base);
        context.generated_name = Some(name.clone());
        metadata::map_mut(object).insert("name".into(), name.into());
    }
    let uid = context
        .adopted_uid
        .clone()
        .unwrap_or_else(|| context.ids.uid());
    let map = metadata::map_mut(object);
    for field in [
        "resourceVersion",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
    ] {
        map.remove(field);
    }
    map.retain(|_, value| {
        !value.as_object().is_some_and(serde_json::Map::is_empty)
            && !value.as_array().is_some_and(Vec::is_empty)
    });
    map.insert("uid".into(), uid.into());
    map.insert(
        "creationTimestamp".into(),
        metadata::format_time(context.now).into(),
    );
    if write.resource.generation {
        map.insert("generation".into(), 1.into());
    }
    Ok(())
}

/// Plans the new object. If a generated name is taken, another is tried.
///
/// # Errors
/// 404 or 403 for its namespace, 409 if the name is taken.
pub(crate) fn store(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    mut object: DraftObject,
    context: &mut WriteContext<'_>,
) -> Result<Bytes, StatusError> {
    if let Some(namespace) = write
        .resource
        .effective_namespace(write.namespace.as_deref())
    {
        match check_namespace(staged, write, namespace) {
            // The administrator creates it again, with the settings that only they know.
            Err(missing) if missing.code() == 404 && context.adopted_uid.is_some() => {}
            checked => checked?,
        }
    }
    check_definition(staged, write)?;
    (kinds::strategy(write.resource.id()).on_create)(staged, context, &mut object);
    let base = metadata::text(&object, "generateName").to_owned();
    // A name from the request or a webhook is the one that was authorised and admitted, so it is
    // never replaced.
    let generated = context.generated_name.as_deref() == Some(metadata::text(&object, "name"));
    for attempt in 0..NAME_ATTEMPTS {
        let name = metadata::text(&object, "name").to_owned();
        let key = keys::for_object(&write.resource, write.namespace.as_deref(), &name);
        let Some(present) = staged.read(&key) else {
            let decoded = std::mem::take(&mut object.decoded);
            versions::put(staged, write, context, &key, object.into_json())?;
            *staged.decoded_mut(&key) = decoded;
            return Ok(key);
        };
        if !generated || attempt + 1 == NAME_ATTEMPTS {
            let gr = write.resource.group_resource();
            let failure = if metadata::is_deleting(&present) {
                StatusError::being_deleted(&gr, &name)
            } else {
                StatusError::already_exists(&gr, &name)
            };
            return Err(if generated {
                failure.retry_after(1)
            } else {
                failure
            });
        }
        let other = context.ids.name(&base);
        metadata::map_mut(object.json_mut()).insert("name".into(), other.into());
    }
    Err(StatusError::internal("no name could be generated"))
}

/// Checks that the definition exists and is not being deleted. This guards the commit, so that no
/// object can be created while its kind is deleted.
fn check_definition(staged: &mut StagedTxn, write: &ObjectWrite) -> Result<(), StatusError> {
    let resource = &write.resource;
    if resource.origin != ResourceOrigin::Definition {
        return Ok(());
    }
    let key = keys::definition(&resource.group, &resource.plural);
    if staged.is_at(&key, resource.crd_revision) {
        return Ok(());
    }
    let Some(definition) = staged.read(&key) else {
        return Err(StatusError::no_such_resource());
    };
    if metadata::is_deleting(&definition) {
        return Err(write.not_allowed("create"));
    }
    if resource.namespaced == (definition["spec"]["scope"] == "Cluster") {
        return Err(StatusError::conflict_text(
            "the kind was redefined with a different scope in the meantime: try again",
        ));
    }
    Ok(())
}

/// Checks that the namespace exists and is not being deleted.
fn check_namespace(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    namespace: &str,
) -> Result<(), StatusError> {
    let key = keys::object("", "namespaces", None, namespace);
    let Some(found) = staged.read(&key) else {
        return Err(StatusError::not_found(
            &GroupResource::new("", "namespaces"),
            namespace,
        ));
    };
    if metadata::is_deleting(&found) {
        let text = format!(
            "unable to create new content in namespace {namespace} because it is being terminated"
        );
        let cause = StatusCause {
            reason: "NamespaceTerminating",
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".to_owned(),
        };
        return Err(
            StatusError::forbidden(&write.resource.group_resource(), &write.name, &text)
                .with_causes(vec![cause]),
        );
    }
    Ok(())
}
