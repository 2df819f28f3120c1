//! Updates `metadata.managedFields` before an object is stored. For server-side apply, `apply.rs`
//! has done it already.

use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::body::BodyMediaType;
use stoa_objects::managed::apply::{Applier, same_except_managed_fields};
use stoa_objects::managed::managers::{ManagedFields, ManagerWrite, is_reset};
use stoa_objects::managed::versions::{VersionConverter, VersionedChanges};
use stoa_objects::metadata;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use super::versions::ManagerVersions;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

const FIELD: &str = "managedFields";

/// The manager of the replicas that an autoscaler has set. Tools are configured to ignore its fields by this name.
const AUTOSCALER: &str = "kube-controller-manager";

/// A client's managedFields with more entries are ignored like malformed ones, because entries
/// are compared in pairs.
const ENTRIES_MAX: usize = 1_000;

fn is_applied(write: &ObjectWrite) -> bool {
    write.action == WriteAction::Patch(BodyMediaType::Apply)
}

/// Sets the managedFields of a new object.
pub(crate) fn on_create(write: &ObjectWrite, object: &mut Value, context: &WriteContext<'_>) {
    if is_applied(write) {
        return;
    }
    metadata::map_mut(object).remove(FIELD);
    if context.field_manager.tracked {
        let resource = &write.resource;
        let changes = resource
            .write_scope("")
            .changes(resource.merge_type(), None, object);
        let mut managed_fields = ManagedFields::default();
        with_manager(write, context, |claim| {
            managed_fields.update(&changes.into(), claim)
        });
        put(object, managed_fields.encode());
    }
}

/// Sets the managedFields of an updated object. `given` is what the client sent.
///
/// # Errors
/// Undecided until a webhook has converted the object for the managers of other versions.
pub(crate) fn on_update(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    given: Option<Value>,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let before = old["metadata"].get(FIELD);
    let owners = if is_applied(write) {
        after_apply(old, new, given)
    } else if context.field_manager.tracked || write.subresource == "scale" {
        after_tracked_update(write, old, new, given, context)?
    } else {
        after_system_update(write, old, new, context)?
    };
    match owners {
        ManagedFieldsUpdate::Unchanged => put(new, before.cloned()),
        ManagedFieldsUpdate::Replace(owners) => put(new, owners),
    }
    Ok(())
}

enum ManagedFieldsUpdate {
    Unchanged,
    Replace(Option<Value>),
}

/// Keeps the old entry if an apply changes only its time.
fn after_apply(old: &Value, new: &Value, given: Option<Value>) -> ManagedFieldsUpdate {
    let before = old["metadata"].get(FIELD);
    let agree = || {
        let before = ManagedFields::decode(before);
        let now = ManagedFields::decode(given.as_ref());
        before.is_ok_and(|before| now.is_ok_and(|now| now.has_same_ownership(&before)))
    };
    if same_except_managed_fields(old, new) && agree() {
        ManagedFieldsUpdate::Unchanged
    } else {
        ManagedFieldsUpdate::Replace(given)
    }
}

fn after_tracked_update(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    given: Option<Value>,
    context: &WriteContext<'_>,
) -> Result<ManagedFieldsUpdate, StatusError> {
    let before = old["metadata"].get(FIELD);
    // Only writes of the object itself may set managedFields.
    let given = if write.subresource.is_empty() {
        given
    } else {
        None
    };
    if given.as_ref().is_some_and(is_reset) {
        return Ok(ManagedFieldsUpdate::Replace(None));
    }
    let entries = |list: &Value| list.as_array().map_or(0, Vec::len);
    let entries_max = before.map_or(0, entries).max(ENTRIES_MAX);
    let theirs = given.filter(|given| Some(given) != before && entries(given) <= entries_max);
    let theirs = theirs.and_then(|given| ManagedFields::decode(Some(&given)).ok());
    let theirs = theirs.filter(|managed_fields| !managed_fields.is_empty());
    if theirs.is_none() && before.is_none() {
        // The object has never been applied, and was not tracked from its creation.
        return Ok(ManagedFieldsUpdate::Unchanged);
    }
    let resource = &write.resource;
    let type_ = write.resource.merge_type();
    let changes = resource
        .write_scope(&write.subresource)
        .changes(type_, Some(old), new);
    if theirs.is_none() && changes.is_empty() {
        return Ok(ManagedFieldsUpdate::Unchanged);
    }
    let mut managed_fields =
        theirs.unwrap_or_else(|| ManagedFields::decode(before).unwrap_or_default());
    if managed_fields.is_empty() {
        return Ok(ManagedFieldsUpdate::Unchanged);
    }
    let converter = ManagerVersions::new(write, context, &managed_fields);
    let changes = in_all_versions(write, old, new, changes.into(), &converter)?;
    managed_fields.adapt_to_schema(type_, converter.other_versions(), |version| {
        is_served(write, context, version)
    });
    with_manager(write, context, |claim| {
        managed_fields.update(&changes, claim)
    });
    Ok(ManagedFieldsUpdate::Replace(managed_fields.encode()))
}

/// Handles a write by the cluster's own components: they own no other fields, but other managers lose the
/// fields that they change. Their most frequent write, a status that no other manager owns, is
/// skipped.
fn after_system_update(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    context: &WriteContext<'_>,
) -> Result<ManagedFieldsUpdate, StatusError> {
    let before = old["metadata"].get(FIELD);
    let of_status = |entry: &Value| entry.get("subresource").is_some_and(|s| s == "status");
    let entries = before
        .and_then(Value::as_array)
        .map_or(&[][..], Vec::as_slice);
    let status_only = write.subresource == "status" && !entries.iter().any(of_status);
    if entries.is_empty() || status_only {
        return Ok(ManagedFieldsUpdate::Unchanged);
    }
    let resource = &write.resource;
    let type_ = write.resource.merge_type();
    let changes = resource
        .write_scope(&write.subresource)
        .changes(type_, Some(old), new);
    match ManagedFields::decode(before) {
        Ok(mut managed_fields) if !changes.is_empty() => {
            let converter = ManagerVersions::new(write, context, &managed_fields);
            let changes = in_all_versions(write, old, new, changes.into(), &converter)?;
            managed_fields.disown(&changes);
            Ok(ManagedFieldsUpdate::Replace(managed_fields.encode()))
        }
        Ok(_) | Err(_) => Ok(ManagedFieldsUpdate::Unchanged),
    }
}

/// Adds what an update changes in the versions of other managers. As in Kubernetes, ownership never fails
/// an update: if the webhook fails, those managers lose only the paths of the write's version.
fn in_all_versions(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    mut changes: VersionedChanges,
    converter: &ManagerVersions<'_>,
) -> Result<VersionedChanges, StatusError> {
    let scope = write.resource.write_scope(&write.subresource);
    match changes.add_other_versions(scope, old, new, converter) {
        Err(failure) if failure.is_webhook_pending() => Err(failure),
        Ok(()) | Err(_) => Ok(changes),
    }
}

/// Makes a controller the owner of the fields in `config`, which it is about to write to `object`. An object
/// without managers gets none.
pub fn take_over(
    resource: &ResourceDescriptor,
    object: &mut Value,
    config: &Value,
    manager: &str,
    now: Timestamp,
) {
    let before = ManagedFields::decode(object["metadata"].get(FIELD));
    let applier = Applier {
        type_: resource.merge_type(),
        scope: resource.write_scope(""),
        writer: ManagerWrite {
            manager,
            api_version: &resource.api_version(),
            subresource: "",
            now: &metadata::format_time(now),
        },
    };
    if let Some(before) = before
        .ok()
        .filter(|managed_fields| !managed_fields.is_empty())
        && let Ok((_, after)) = applier.apply(object, config, before, true)
    {
        put(object, after.encode());
    }
}

/// Calls `with` for the manager of a write.
pub(crate) fn with_manager<T>(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    with: impl FnOnce(&ManagerWrite<'_>) -> T,
) -> T {
    with(&ManagerWrite {
        manager: if !context.field_manager.tracked && write.subresource == "scale" {
            AUTOSCALER
        } else {
            context.field_manager.name
        },
        api_version: &write.resource.api_version(),
        subresource: &write.subresource,
        now: &metadata::format_time(context.now),
    })
}

/// True if the resource has this served version, `group/version` or `v1`.
pub(crate) fn is_served(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    api_version: &str,
) -> bool {
    let resource = &write.resource;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let is_own = group == resource.group && version == resource.version;
    let lookup = || context.registry.lookup(group, version, &resource.plural);
    is_own || group == resource.group && lookup().is_some()
}

/// Sets the managedFields of an object; none removes them.
pub(crate) fn put(object: &mut Value, owners: Option<Value>) {
    match owners {
        Some(owners) => _ = metadata::map_mut(object).insert(FIELD.into(), owners),
        None => _ = metadata::map_mut(object).remove(FIELD),
    }
}
