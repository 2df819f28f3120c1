//! Agent: restricts what an agent may write to its own object and its Volumes. Only administrators
//! set cordon, taints, drain and maintenance. The rules for labels and tokens are those of
//! Kubernetes' NodeRestriction.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Event;
use manifests::codec;
use manifests::kinds::{Agent, TaskSpec, VOLUME_FINALIZER};
use objects::metadata;
use objects::registry::ResourceOrigin;
use objects::status::{StatusCause, StatusError};
use objects::user::AGENTS;
use serde_json::{Map, Value};

use crate::plugins::AdmissionAttributes;

/// Fields of the spec that come from the agent's command line.
const AGENT_SPEC_FIELDS: [&str; 2] = ["attributes", "reserved"];

/// Metadata that an agent may not change. With a missing owner, for example, the garbage collector
/// would delete the object, and the agent could register again without its cordon.
const PROTECTED_METADATA: [&str; 4] = ["ownerReferences", "finalizers", "labels", "annotations"];

/// The domains, with their subdomains, whose labels only administrators set.
const RESTRICTED_DOMAINS: [&str; 2] = ["kubernetes.io", "k8s.io"];

/// The exceptions, which a kubelet may set too: these domains with their subdomains, and these labels.
const KUBELET_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];
const KUBELET_LABELS: [&str; 10] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// The fields of a Volume that users and the control plane set.
const PROTECTED_VOLUME_FIELDS: [&str; 6] = [
    "/spec",
    "/metadata/labels",
    "/metadata/annotations",
    "/metadata/ownerReferences",
    "/status/allocated",
    "/status/waiting",
];

/// Checks that the object that an agent creates belongs to it. An update of an Event is checked too,
/// because it may change which object the Event is about.
pub(crate) fn check_owner(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let is_new = request.old.is_none() && resource.origin == ResourceOrigin::Definition;
    match is_new || resource.is::<Event>() {
        true => request
            .context
            .check_owner(request.staged, resource, &request.object),
        false => Ok(()),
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
    let (old, new) = (request.old.unwrap_or_default(), &*request.object);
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
    Err(request.forbidden(&text))
}

/// Checks that an Agent stays in its group, whose provisioner alone can stop its host.
///
/// # Errors
/// 422.
pub(crate) fn check_group(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let new = &*request.object;
    let is_changed = request
        .old
        .is_some_and(|old| old["spec"]["group"] != new["spec"]["group"]);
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

/// Checks that an agent adds or changes no restricted label of its Node, through its attributes or
/// the topology of a CSI plugin. It may keep or drop those that it has reported before.
///
/// # Errors
/// 403, listing the labels.
pub(crate) fn check_labels(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.context.user.is_in(AGENTS) {
        return Ok(());
    }
    let before = request.old.map(restricted_labels).unwrap_or_default();
    let now = restricted_labels(&request.object);
    let added: Vec<&str> = now.difference(&before).map(|(key, _)| &**key).collect();
    if added.is_empty() {
        return Ok(());
    }
    Err(request.forbidden(&format!(
        "an agent may not set {}; remove it from the agent's attributes or CSI topology, and set it \
         with kubectl label node",
        added.join(", ")
    )))
}

/// Returns the restricted labels that an agent reports. `decodable.rs` rejects what does not decode.
fn restricted_labels(agent: &Value) -> BTreeSet<(String, String)> {
    let Ok(Agent { spec, status, .. }) = codec::from_value(agent) else {
        return BTreeSet::new();
    };
    let plugins = status.into_iter().flat_map(|status| status.csi_plugins);
    let all = plugins
        .flat_map(|plugin| plugin.topology)
        .chain(spec.attributes);
    all.filter(|(key, _)| is_restricted(key)).collect()
}

fn is_restricted(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let is_within = |parent: &str| {
        let rest = domain.strip_suffix(parent);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    RESTRICTED_DOMAINS.into_iter().any(is_within)
        && !KUBELET_DOMAINS.into_iter().any(is_within)
        && !KUBELET_LABELS.contains(&label)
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
    let (old, new) = (request.old.unwrap_or_default(), &*request.object);
    let is_kept =
        |path: &str| new.pointer(path).and_then(non_empty) == old.pointer(path).and_then(non_empty);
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
