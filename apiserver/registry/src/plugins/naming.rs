//! Prevents two definitions of a group from having the same names, even if they are written at the
//! same time. A definition that waits for a name gets it when it is free.

use std::slice;

use serde_json::json;
use stoa_objects::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use stoa_objects::registry::definition::fields::{Crd, CrdNames, CrdSpec, CrdStatus};
use stoa_objects::registry::{ResourceOrigin, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object, partial};

use crate::admission::limits;
use crate::kinds::definition::{self, NAMES_ACCEPTED, condition};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Claims a definition's names. If others in its group have them, it is stored but not served
/// (`controller/status/naming_controller.go`). If it was served before, it keeps its old names.
pub(crate) fn resolve_names(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let Crd { spec, mut status } = partial::read(&request.object);
    if !request.context.user.is_system() {
        claim(request.staged, &spec);
    }
    let old: CrdStatus = request
        .old
        .map(|old| partial::read(&old["status"]))
        .unwrap_or_default();
    let Some((reason, message)) = conflict(&spec, &old.accepted_names, request.context.registry)
    else {
        return Ok(());
    };
    if let Some([accepted, established, ..]) = status.conditions.as_deref_mut() {
        let since = accepted.last_transition_time.take().unwrap_or_default();
        let refused = ("NotAccepted", "not all names are accepted");
        let before = old.condition("Established").cloned();
        *established = before.unwrap_or_else(|| condition("Established", false, refused, &since));
        *accepted = condition(NAMES_ACCEPTED, false, (reason, &message), &since);
    }
    status.accepted_names = old.accepted_names;
    request.object.json_mut()["status"] = json!(status);
    Ok(())
}

/// Records a definition's names in an object that all definitions of the group share. If two are
/// written at the same time, one of them conflicts, is planned again, and then sees the other. An
/// unchanged claim writes nothing.
fn claim(staged: &mut StagedTxn, CrdSpec { group, names, .. }: &CrdSpec) {
    let key = keys::name_claims(group);
    let before = staged.read(&key);
    let before = before.as_deref().filter(|before| before.is_object());
    let mut claims = before.cloned().unwrap_or_else(|| {
        json!({"kind": "Names", "apiVersion": "internal", "metadata": {"name": group}, "claims": {}})
    });
    claims["claims"][&names.plural] = json!([
        names.singular,
        names.short_names,
        names.kind,
        names.list_kind
    ]);
    if before != Some(&claims) {
        staged.put(&key, claims);
    }
}

/// Establishes one definition whose names have become free, among those whose own name starts with `start`.
pub fn assign_free_names(staged: &mut StagedTxn, context: &WriteContext<'_>, start: &str) {
    let prefix = keys::object(CRD_GROUP, CRD_PLURAL, None, start);
    let found = staged.view().prefix(&prefix).find_map(|item| {
        let stored: StoredCrdStatus = object::decode_as(&item.value)?;
        let status: CrdStatus = partial::read(&stored.status);
        let waits = status.condition(NAMES_ACCEPTED)?.status != "True";
        let object = waits.then(|| object::decode(&item));
        let object = object.filter(|object| !metadata::is_deleting(object))?;
        let crd: Crd = partial::read(&object);
        let is_free = conflict(&crd.spec, &status.accepted_names, context.registry).is_none();
        is_free.then_some((item.key, object, crd))
    });
    if let Some((key, mut object, crd)) = found {
        let now = metadata::format_time(context.now);
        object["status"] = json!(definition::accepted_status(&crd, &now));
        claim(staged, &crd.spec);
        staged.put(&key, object);
    }
}

/// A definition without its schemas, which are slow to parse.
#[derive(serde::Deserialize)]
struct StoredCrdStatus {
    status: serde_json::Value,
}

/// Returns the reason and message for a name conflict. As in Kubernetes, the last conflicting field
/// wins.
fn conflict(
    spec: &CrdSpec,
    accepted: &CrdNames,
    registry: &ResourceRegistry,
) -> Option<(&'static str, String)> {
    let others = registry.iter().filter(|other| {
        let is_own =
            other.plural == spec.names.plural && other.origin == ResourceOrigin::Definition;
        other.group == spec.group && !is_own
    });
    let mut resources = Vec::new();
    let mut kinds = Vec::new();
    for other in others {
        resources.extend([&other.plural, &other.singular]);
        resources.extend(&other.short_names);
        kinds.extend([&other.kind, &other.list_kind]);
    }
    let check = |reason, taken: &[&String], field: fn(&CrdNames) -> &[String]| {
        let wanted = field(&spec.names).iter();
        let clashes = wanted.filter(|name| taken.contains(name) && !field(accepted).contains(name));
        let clashes: Vec<_> = clashes
            .map(|name| format!("{name:?} is already in use"))
            .collect();
        (!clashes.is_empty()).then(|| (reason, limits::aggregate(&clashes)))
    };
    let found = [
        check("PluralConflict", &resources, |names| {
            slice::from_ref(&names.plural)
        }),
        check("SingularConflict", &resources, |names| {
            slice::from_ref(&names.singular)
        }),
        check("ShortNamesConflict", &resources, |names| {
            names.short_names.as_deref().unwrap_or_default()
        }),
        check("KindConflict", &kinds, |names| slice::from_ref(&names.kind)),
        check("ListKindConflict", &kinds, |names| {
            slice::from_ref(&names.list_kind)
        }),
    ];
    found.into_iter().flatten().next_back()
}
