//! Agent: restricts what an agent may write to its own object and its Volumes. Only administrators
//! set cordon, taints, drain and maintenance.

use manifests::kinds::{GROUP, VOLUME_FINALIZER};
use objects::metadata;
use objects::status::StatusError;
use objects::user::{AGENTS, User};
use serde_json::{Map, Value};

use crate::write::ObjectWrite;

/// Fields of the spec that come from the agent's command line.
const AGENT_SPEC_FIELDS: [&str; 2] = ["attributes", "reserved"];

/// Metadata that an agent may not change. With a missing owner, for example, the garbage collector
/// would delete the object, and the agent could register again without its cordon.
const PROTECTED_METADATA: [&str; 4] = ["ownerReferences", "finalizers", "labels", "annotations"];

/// The fields of a Volume that users and the control plane set.
const PROTECTED_VOLUME_FIELDS: [&str; 6] = [
    "/spec",
    "/metadata/labels",
    "/metadata/annotations",
    "/metadata/ownerReferences",
    "/status/allocated",
    "/status/waiting",
];

/// Checks that an agent writes only the fields that it reports.
///
/// # Errors
/// 403, listing the other fields.
pub(crate) fn check(
    write: &ObjectWrite,
    user: &User,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    let resource = &write.resource;
    if user.is_in(AGENTS) && resource.group == GROUP && resource.kind == "Volume" {
        return check_volume(write, new, old.unwrap_or(&Value::Null));
    }
    let is_own_object = user.is_in(AGENTS) && resource.group == GROUP && resource.kind == "Agent";
    if !is_own_object || !write.subresource.is_empty() {
        return Ok(());
    }
    let old = old.unwrap_or(&Value::Null);
    let specs = [old, new].map(|object| object["spec"].as_object());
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
    let name = metadata::text(new, "name");
    Err(StatusError::forbidden(
        &resource.group_resource(),
        name,
        &text,
    ))
}

/// Checks that an agent only reports on a Volume, or removes its finalizer from a deleted one.
fn check_volume(write: &ObjectWrite, new: &Value, old: &Value) -> Result<(), StatusError> {
    let is_kept =
        |path: &str| new.pointer(path).and_then(non_empty) == old.pointer(path).and_then(non_empty);
    let finalizers = |object: &Value| {
        let all = object["metadata"]["finalizers"].as_array();
        all.cloned().unwrap_or_default()
    };
    let mut released = finalizers(old);
    if !old["metadata"]["deletionTimestamp"].is_null() {
        released.retain(|finalizer| finalizer != VOLUME_FINALIZER);
    }
    if PROTECTED_VOLUME_FIELDS.into_iter().all(is_kept)
        && [finalizers(old), released].contains(&finalizers(new))
    {
        return Ok(());
    }
    Err(StatusError::forbidden(
        &write.resource.group_resource(),
        metadata::text(new, "name"),
        "an agent may only report the state of a Volume, and remove its finalizer from a deleted one",
    ))
}

/// The value, unless it is absent, false or empty.
fn non_empty(value: &Value) -> Option<&Value> {
    let is_empty =
        value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
    (!value.is_null() && *value != false && !is_empty).then_some(value)
}
