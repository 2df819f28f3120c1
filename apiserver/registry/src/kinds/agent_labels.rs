//! The labels of a Node that its agent may not set, as under Kubernetes' NodeRestriction. They are
//! dropped from its writes, because a rejection would lock the host out of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{CsiPlugin, VERSION};
use stoa_objects::status::StatusError;
use stoa_objects::user::AGENTS;

use crate::draft::DraftObject;
use crate::kinds::ObjectChange;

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

/// The fields of an Agent that become labels of its Node.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedLabels {
    spec: ReportedLabelsSpec,
    status: ReportedLabelsStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedLabelsSpec {
    attributes: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ReportedLabelsStatus {
    ignored_attributes: BTreeSet<String>,
    csi_plugins: Vec<CsiPlugin>,
}

impl ReportedLabels {
    fn contains(&self, key: &str, value: &String) -> bool {
        let topologies = self.status.csi_plugins.iter().map(|one| &one.topology);
        let mut all = topologies.chain([&self.spec.attributes]);
        all.any(|labels| labels.get(key) == Some(value))
    }
}

/// Drops the restricted attributes and CSI topology keys that an agent adds or changes, and lists
/// them in the status. The agent may keep those that are stored.
///
/// # Errors
/// 400 if these fields do not decode.
pub(super) fn drop_restricted(
    change: &ObjectChange<'_>,
    object: &mut DraftObject,
) -> Result<(), StatusError> {
    if !change.user.is_in(AGENTS) {
        return Ok(());
    }
    let stored = change.old.map(reported).unwrap_or_default();
    let ReportedLabels {
        mut spec,
        mut status,
    } = codec::from_value_with_path(object)
        .map_err(|error| StatusError::undecodable("Agent", VERSION, &error.to_string()))?;
    let dropped = extract_restricted(&mut spec.attributes, &stored);
    if !dropped.is_empty() {
        status.ignored_attributes.extend(dropped);
        let patch = json!({"status": {"ignoredAttributes": status.ignored_attributes}});
        json_patch::merge(object.json_mut(), &patch);
        replace(object, "/spec/attributes", json!(spec.attributes))?;
    }
    for (n, mut plugin) in status.csi_plugins.into_iter().enumerate() {
        let dropped = extract_restricted(&mut plugin.topology, &stored);
        if !dropped.is_empty() {
            plugin.ignored_topology_keys = dropped;
            replace(object, &format!("/status/csiPlugins/{n}"), json!(plugin))?;
        }
    }
    Ok(())
}

/// Returns the keys that an Agent's status lists as dropped.
pub(crate) fn ignored(agent: &Value) -> BTreeSet<String> {
    let status = reported(agent).status;
    let plugins = status.csi_plugins.into_iter();
    let keys = plugins.flat_map(|plugin| plugin.ignored_topology_keys);
    keys.chain(status.ignored_attributes).collect()
}

fn reported(agent: &Value) -> ReportedLabels {
    codec::from_value(agent).unwrap_or_default()
}

/// The schema has not been checked yet, and a struct also decodes from a list.
fn replace(object: &mut DraftObject, pointer: &str, value: Value) -> Result<(), StatusError> {
    let field = object.json_mut().pointer_mut(pointer);
    *field.ok_or_else(|| StatusError::bad_request("spec and status must be objects"))? = value;
    Ok(())
}

/// Removes the restricted labels that are not stored, and returns their keys.
fn extract_restricted(
    labels: &mut BTreeMap<String, String>,
    stored: &ReportedLabels,
) -> Vec<String> {
    let added = labels.extract_if(.., |key, value| {
        is_restricted(key) && !stored.contains(key, value)
    });
    added.map(|(key, _)| key).collect()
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
