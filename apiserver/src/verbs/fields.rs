//! Updates `metadata.managedFields` before an object is stored. For server-side apply, `apply.rs`
//! has done it already.

use objects::body::Media;
use objects::managed::apply::same_except_managed_fields;
use objects::managed::managers::{ManagedFields, ManagerWrite, is_reset};
use objects::metadata;
use serde_json::Value;

use crate::write::{ObjectWrite, WriteAction, WriteContext};

const FIELD: &str = "managedFields";

fn is_applied(write: &ObjectWrite) -> bool {
    write.action == WriteAction::Patch(Media::Apply)
}

/// Sets the managedFields of a new object.
pub(crate) fn on_create(write: &ObjectWrite, object: &mut Value, context: &WriteContext<'_>) {
    if is_applied(write) {
        return;
    }
    metadata::map(object).remove(FIELD);
    if context.author.tracked {
        let resource = &write.resource;
        let changes = resource.scope("").changes(resource.type_(), None, object);
        let mut ledger = ManagedFields::default();
        claim(write, context, |claim| ledger.update(&changes, claim));
        put(object, ledger.encode());
    }
}

/// Sets the managedFields of an updated object. `given` is what the client sent.
pub(crate) fn on_update(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    given: Option<Value>,
    context: &WriteContext<'_>,
) {
    let before = old["metadata"].get(FIELD);
    let owners = if is_applied(write) {
        applied(old, new, given)
    } else if context.author.tracked {
        tracked(write, old, new, given, context)
    } else {
        disowned(write, old, new)
    };
    match owners {
        ManagedFieldsUpdate::AsBefore => put(new, before.cloned()),
        ManagedFieldsUpdate::Now(owners) => put(new, owners),
    }
}

enum ManagedFieldsUpdate {
    AsBefore,
    Now(Option<Value>),
}

/// Keeps the old entry if an apply changes only its time.
fn applied(old: &Value, new: &Value, given: Option<Value>) -> ManagedFieldsUpdate {
    let before = old["metadata"].get(FIELD);
    let agree = || {
        let (before, now) = (
            ManagedFields::decode(before),
            ManagedFields::decode(given.as_ref()),
        );
        before.is_ok_and(|before| now.is_ok_and(|now| now.agrees(&before)))
    };
    if same_except_managed_fields(old, new) && agree() {
        ManagedFieldsUpdate::AsBefore
    } else {
        ManagedFieldsUpdate::Now(given)
    }
}

fn tracked(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    given: Option<Value>,
    context: &WriteContext<'_>,
) -> ManagedFieldsUpdate {
    let before = old["metadata"].get(FIELD);
    // Only writes of the object itself may set managedFields.
    let given = given.filter(|_| write.subresource.is_empty());
    if given.as_ref().is_some_and(is_reset) {
        return ManagedFieldsUpdate::Now(None);
    }
    let theirs = given.filter(|given| Some(given) != before);
    let theirs = theirs.and_then(|given| ManagedFields::decode(Some(&given)).ok());
    let theirs = theirs.filter(|ledger| !ledger.is_empty());
    if theirs.is_none() && before.is_none() {
        // The object has never been applied, and was not tracked from its creation.
        return ManagedFieldsUpdate::AsBefore;
    }
    let (resource, type_) = (&write.resource, write.resource.type_());
    let changes = resource
        .scope(&write.subresource)
        .changes(type_, Some(old), new);
    if theirs.is_none() && changes.is_empty() {
        return ManagedFieldsUpdate::AsBefore;
    }
    let mut ledger = theirs.unwrap_or_else(|| ManagedFields::decode(before).unwrap_or_default());
    if ledger.is_empty() {
        return ManagedFieldsUpdate::AsBefore;
    }
    ledger.refresh(type_, |version| is_served(write, context, version));
    claim(write, context, |claim| ledger.update(&changes, claim));
    ManagedFieldsUpdate::Now(ledger.encode())
}

/// Handles a write by the cluster's own components: they own no fields, but other managers lose the
/// fields that they change. Their most frequent write, a status that no other manager owns, is
/// skipped.
fn disowned(write: &ObjectWrite, old: &Value, new: &Value) -> ManagedFieldsUpdate {
    let before = old["metadata"].get(FIELD);
    let of_status = |entry: &Value| entry.get("subresource").is_some_and(|s| s == "status");
    let entries = before
        .and_then(Value::as_array)
        .map_or(&[][..], Vec::as_slice);
    let status_only = write.subresource == "status" && !entries.iter().any(of_status);
    if entries.is_empty() || status_only {
        return ManagedFieldsUpdate::AsBefore;
    }
    let (resource, type_) = (&write.resource, write.resource.type_());
    let changes = resource
        .scope(&write.subresource)
        .changes(type_, Some(old), new);
    match ManagedFields::decode(before) {
        Ok(mut ledger) if !changes.is_empty() => {
            ledger.disown(&changes);
            ManagedFieldsUpdate::Now(ledger.encode())
        }
        Ok(_) | Err(_) => ManagedFieldsUpdate::AsBefore,
    }
}

/// Calls `with` for the manager of a write.
pub(crate) fn claim<T>(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    with: impl FnOnce(&ManagerWrite<'_>) -> T,
) -> T {
    with(&ManagerWrite {
        manager: context.author.name,
        api_version: &write.resource.api_version(),
        subresource: &write.subresource,
        now: &metadata::stamp(context.now),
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
        Some(owners) => _ = metadata::map(object).insert(FIELD.into(), owners),
        None => _ = metadata::map(object).remove(FIELD),
    }
}
