//! CustomResourceDefinition: defaults, structural validation, and the status conditions that make
//! it served.

use serde_json::{Value, json};
use stoa_manifests::kinds::GROUP;
use stoa_objects::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use stoa_objects::registry::definition;
use stoa_objects::registry::definition::fields::{Crd, CrdCondition, CrdSpec, CrdStatus};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{metadata, partial};

use crate::draft::DraftObject;
use crate::kinds::{FieldCauses, ObjectChange, ObjectDeletion, ResourceStrategy};

pub(super) const DEFINITION: ResourceStrategy = ResourceStrategy {
    prepare,
    validate: |_, object, old| check(object, old),
    deletion_problem: |_, write, user| {
        let is_ours = write.name.ends_with(&format!(".{GROUP}"));
        (is_ours && !user.is_system()).then_some(RESERVED)
    },
    on_delete,
    ..ResourceStrategy::new((CRD_GROUP, CRD_PLURAL))
};

const RESERVED: &str = "the kinds of stoa.dev belong to the server";

/// The condition that no other kind has one of the definition's names.
pub(crate) const NAMES_ACCEPTED: &str = "NamesAccepted";

const TERMINATING: &str = "Terminating";

/// Finalizer that keeps a definition while objects of its kind exist.
pub(crate) const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Fills in names, conversion and status. The kind is served as soon as this write is committed.
fn prepare(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    let object = object.json_mut();
    let is_system = change.user.is_system();
    let mut crd: Crd = partial::read(object);
    if crd.spec.group == GROUP && !is_system {
        return Err(change.resource.forbidden(object, RESERVED));
    }
    // Without the finalizer, the definition could disappear while its objects exist.
    let deleted = change
        .old
        .filter(|old| !is_system && metadata::is_deleting(old));
    if deleted
        .into_iter()
        .flat_map(metadata::finalizers)
        .any(|own| own == CLEANUP_FINALIZER)
    {
        metadata::ensure_finalizer(object, CLEANUP_FINALIZER);
    }
    let Some(Value::Object(spec)) = object.get_mut("spec") else {
        return Ok(());
    };
    crd.spec.names.set_defaults();
    if let Some(Value::Object(names)) = spec.get_mut("names") {
        names.insert("singular".into(), json!(crd.spec.names.singular));
        names.insert("listKind".into(), json!(crd.spec.names.list_kind));
    }
    match spec.entry("conversion").or_insert(Value::Null) {
        absent if absent.is_null() => *absent = json!({"strategy": "None"}),
        given => stoa_objects::webhook::default_port(given.pointer_mut("/webhook/clientConfig")),
    }
    let first = crd.status.conditions.iter().flatten().next();
    let since = first.and_then(|one| one.last_transition_time.as_deref());
    let since = since.unwrap_or(metadata::text(object, "creationTimestamp"));
    object["status"] = json!(accepted_status(&crd, since));
    Ok(())
}

/// The objects of the kind are deleted in a second step, when no new ones can appear.
fn on_delete(deletion: &mut ObjectDeletion<'_>, object: &mut Value) {
    if !metadata::is_deleting(deletion.old) {
        metadata::ensure_finalizer(object, CLEANUP_FINALIZER);
        metadata::map_mut(object).remove("deletionGracePeriodSeconds");
        set_step(object, DefinitionDeletionStep::Pending);
    }
}

/// The steps of a deletion, as the `Terminating` condition reports them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionDeletionStep {
    /// The definition is marked for deletion. No new objects of its kind can be created.
    Pending,
    /// Its objects are being deleted.
    InProgress,
    /// Its objects are gone. Only other finalizers keep the definition.
    Completed,
}

impl DefinitionDeletionStep {
    fn reason_and_message(self) -> (&'static str, &'static str) {
        match self {
            Self::Pending => (
                "InstanceDeletionPending",
                "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
            ),
            Self::InProgress => (
                "InstanceDeletionInProgress",
                "CustomResource deletion is in progress",
            ),
            Self::Completed => ("InstanceDeletionCompleted", "removed all instances"),
        }
    }
}

/// Returns true if the deletion of a definition is at this step.
#[must_use]
pub(crate) fn is_at(object: &Value, step: DefinitionDeletionStep) -> bool {
    let status: CrdStatus = partial::read(&object["status"]);
    status
        .condition(TERMINATING)
        .is_some_and(|one| one.reason == step.reason_and_message().0)
}

/// Sets the `Terminating` condition to this step.
pub(crate) fn set_step(object: &mut Value, step: DefinitionDeletionStep) {
    let since = metadata::text(object, "deletionTimestamp");
    let holds = step != DefinitionDeletionStep::Completed;
    let mut status: CrdStatus = partial::read(&object["status"]);
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|one| one.r#type != TERMINATING);
        conditions.push(condition(
            TERMINATING,
            holds,
            step.reason_and_message(),
            since,
        ));
        object["status"] = json!(status);
    }
}

pub(crate) fn condition(
    kind: &str,
    holds: bool,
    (reason, message): (&str, &str),
    since: &str,
) -> CrdCondition {
    CrdCondition {
        r#type: kind.to_owned(),
        status: if holds { "True" } else { "False" }.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: Some(since.to_owned()),
    }
}

/// Returns the status of a definition whose names are free. Its first conditions are `NamesAccepted`
/// and `Established`.
pub(crate) fn accepted_status(Crd { spec, status }: &Crd, since: &str) -> CrdStatus {
    let free = ("NoConflicts", "no conflicts found");
    let accepted = (
        "InitialNamesAccepted",
        "the initial names have been accepted",
    );
    let mut conditions = vec![
        condition(NAMES_ACCEPTED, true, free, since),
        condition("Established", true, accepted, since),
    ];
    conditions.extend(status.condition(TERMINATING).cloned());
    let mut stored_versions = status.stored_versions.clone();
    for version in spec.versions.iter().filter(|version| version.storage) {
        if !stored_versions.contains(&version.name) {
            stored_versions.push(version.name.clone());
        }
    }
    CrdStatus {
        conditions: Some(conditions),
        accepted_names: spec.names.clone(),
        stored_versions,
    }
}

/// Returns all validation errors of a definition.
fn check(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let crd: Crd = partial::read(object);
    let expected = format!("{}.{}", crd.spec.names.plural, crd.spec.group);
    let name = metadata::text(object, "name");
    if name != expected {
        let text = "must be spec.names.plural+\".\"+spec.group";
        causes.push(StatusCause::invalid("metadata.name", &name.into(), text));
    }
    causes.extend(definition::check_spec(&object["spec"]));
    if let Some(old) = old {
        causes.extend(check_immutable(&crd.spec, &partial::read(old)));
    }
    causes.extend(check_stored_versions(&crd));
    causes
}

/// Checks that all versions in which objects may be stored remain in the definition.
fn check_stored_versions(crd: &Crd) -> Vec<StatusCause> {
    let stored = crd.status.stored_versions.iter().enumerate();
    let gone = stored.filter(|(_, name)| !crd.spec.versions.iter().any(|own| own.name == **name));
    gone.map(|(n, word)| {
        let text = format!(
            "missing from spec.versions; {word} was previously a storage version, and must remain \
             in spec.versions until a storage migration ensures no data remains persisted in \
             {word} and removes {word} from status.storedVersions"
        );
        StatusCause::invalid(format!("status.storedVersions[{n}]"), &json!(word), &text)
    })
    .collect()
}

/// Checks the fields that cannot change: group and plural always, scope and kind once objects can
/// exist.
fn check_immutable(spec: &CrdSpec, old: &Crd) -> Vec<StatusCause> {
    let mut causes = FieldCauses::default();
    let before = &old.spec;
    if old.status.is_established() {
        causes.immutable("spec.scope", &spec.scope, &before.scope);
        causes.immutable("spec.names.kind", &spec.names.kind, &before.names.kind);
    }
    causes.immutable("spec.group", &spec.group, &before.group);
    causes.immutable(
        "spec.names.plural",
        &spec.names.plural,
        &before.names.plural,
    );
    StatusCause::all(causes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the definition with the server's defaults.
    fn completed(definition: &Value) -> Value {
        crate::testing::prepared("CustomResourceDefinition", definition.clone(), None).unwrap()
    }

    #[test]
    fn our_own_definitions_pass() {
        for written in stoa_manifests::kinds::definitions() {
            let value = serde_json::to_value(&written).unwrap();
            assert_eq!(
                definition::check_spec(&completed(&value)["spec"]),
                [],
                "{}",
                value["metadata"]["name"]
            );
            let found = definition::descriptors(&value, None);
            assert_eq!(found.len(), 1);
            let kind = &found[0].kind;
            let without = [
                "Revocation",
                "PodNetwork",
                "PodBlock",
                "PeerSet",
                "RunHistory",
                "Throttle",
                "IngressParameters",
            ];
            let has_status = without.iter().all(|name| kind != *name);
            assert_eq!(found[0].subresources.status, has_status, "{kind}");
        }
    }
}
