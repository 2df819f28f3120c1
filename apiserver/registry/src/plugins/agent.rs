//! Agent: restricts what an agent may write to its own object and its Volumes. Only administrators
//! set cordon, taints, drain and maintenance. The rules for tokens are those of
//! Kubernetes' NodeRestriction.

use k8s_openapi::api::core::v1::Event;
use serde_json::{Map, Value};
use stoa_manifests::kinds::agent::ignored_label_warning;
use stoa_manifests::kinds::{Agent, AgentSpec, TaskSpec, VOLUME_FINALIZER, VolumeObject};
use stoa_objects::metadata;
use stoa_objects::registry::ResourceOrigin;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::AGENTS;

use crate::field::{Field, field};
use crate::kinds::agent_labels;
use crate::plugins::AdmissionAttributes;

/// Fields of the spec that come from the agent's command line.
const AGENT_SPEC_FIELDS: [&str; 2] = [
    field!(AgentSpec, attributes).path(),
    field!(AgentSpec, reserved).path(),
];

/// Metadata that an agent may not change. With a missing owner, for example, the garbage collector
/// would delete the object, and the agent could register again without its cordon.
const PROTECTED_METADATA: [&str; 4] = ["ownerReferences", "finalizers", "labels", "annotations"];

/// The fields of a Volume that users and the control plane set.
const PROTECTED_VOLUME_FIELDS: [Field<Value>; 6] = [
    field!(VolumeObject, spec).untyped(),
    field!(VolumeObject, metadata.labels).untyped(),
    field!(VolumeObject, metadata.annotations).untyped(),
    field!(VolumeObject, metadata.owner_references).untyped(),
    field!(VolumeObject, status?.allocated).untyped(),
    field!(VolumeObject, status?.waiting).untyped(),
];

/// Checks that the object that an agent creates belongs to it. An update of an Event is checked too,
/// because it may change which object the Event is about.
pub(crate) fn check_owner(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let is_new = request.old.is_none() && resource.origin == ResourceOrigin::Definition;
    if is_new || resource.is::<Event>() {
        request
            .context
            .check_owner(request.staged, resource, &request.object)
    } else {
        Ok(())
    }
}

/// Checks that an agent writes only the fields that it reports.
///
/// # Errors
/// 403, listing the other fields.
pub(crate) fn check_agent(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.context.user.is_in(AGENTS) {
        return Ok(());
    }
    let old = request.old.unwrap_or_default();
    let new = &*request.object;
    let specs = [old, new].map(|object| field!(Agent, spec).json(object).as_object());
    let spec = specs.into_iter().flatten().flat_map(Map::keys);
    let spec = spec
        .map(String::as_str)
        .filter(|name| !AGENT_SPEC_FIELDS.contains(name));
    let fields = spec.map(|name| ("spec", name));
    let mut changed: Vec<String> = fields
        .chain(PROTECTED_METADATA.map(|name| ("metadata", name)))
        .filter(|&(part, name)| non_empty(&old[part][name]) != non_empty(&new[part][name]))
        .map(|(part, name)| format!("{part}.{name}"))
        .collect();
    changed.sort();
    changed.dedup();
    if changed.is_empty() {
        return Ok(());
    }
    let text = format!(
        "an agent may set only spec.attributes and spec.reserved of its own object, not {}",
        changed.join(", ")
    );
    Err(request.forbidden(&text))
}

/// Checks that an agent leaves `status.cluster` alone. By resetting it, an agent could have further
/// Pods and volumes adopted long after a restore.
pub(crate) fn check_cluster(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old.unwrap_or_default();
    if request.context.user.is_in(AGENTS)
        && field!(Agent, status?.cluster).differs(old, &request.object)
    {
        Err(request.forbidden("an agent sets status.cluster only by sending its inventory"))
    } else {
        Ok(())
    }
}

/// Checks that an Agent stays in its group, whose provisioner alone can stop its host.
///
/// # Errors
/// 422.
pub(crate) fn check_group(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let new = &*request.object;
    let is_changed = request
        .old
        .is_some_and(|old| field!(Agent, spec.group).differs(old, new));
    let cause = is_changed.then(|| {
        StatusCause::forbidden(
            "spec.group",
            "is immutable; delete the Agent to stop its host",
        )
    });
    request
        .write
        .resource
        .reject_invalid(new, cause.into_iter().collect())
}

/// Warns about the restricted labels that the strategy has newly dropped from an agent's write.
pub(crate) fn warn_of_labels(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let now = agent_labels::ignored(&request.object);
    let before = request.old.map(agent_labels::ignored).unwrap_or_default();
    let added = now.difference(&before);
    request
        .warnings
        .extend(added.map(|key| ignored_label_warning(key)));
    Ok(())
}

/// Returns true if a volume of the task projects a token with these audiences. Its agent may request
/// no other token. No audience means the API server's.
#[must_use]
pub fn projects_token(spec: &TaskSpec, audiences: &[String]) -> bool {
    let wanted = match audiences {
        [] => "",
        [one] => one,
        _ => return false,
    };
    let projected = spec.volumes.iter().flat_map(|volume| &volume.projected);
    let sources = projected.flat_map(|volume| volume.sources.iter().flatten());
    let mut tokens = sources.flat_map(|source| &source.service_account_token);
    tokens.any(|token| token.audience.as_deref().unwrap_or_default() == wanted)
}

/// Checks that an agent only reports on a Volume, or removes its finalizer from a deleted one.
pub(crate) fn check_volume(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.context.user.is_in(AGENTS) {
        return Ok(());
    }
    let old = request.old.unwrap_or_default();
    let new = &*request.object;
    let is_kept = |field: Field<Value>| non_empty(field.json(new)) == non_empty(field.json(old));
    let mut released = metadata::finalizers(old);
    if metadata::is_deleting(old) {
        released.retain(|finalizer| finalizer != VOLUME_FINALIZER);
    }
    if PROTECTED_VOLUME_FIELDS.into_iter().all(is_kept)
        && [metadata::finalizers(old), released].contains(&metadata::finalizers(new))
    {
        return Ok(());
    }
    Err(request.forbidden(
        "an agent may only report the state of a Volume, and remove its finalizer from a deleted one",
    ))
}

/// The value, unless it is absent, false or empty.
fn non_empty(value: &Value) -> Option<&Value> {
    let is_empty =
        value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
    (!value.is_null() && *value != false && !is_empty).then_some(value)
}
