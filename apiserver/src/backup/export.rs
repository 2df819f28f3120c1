//! Chooses the objects of a namespace that a user must create again, and their order. The objects
//! are JSON trees, because any custom resource may be among them.

mod manifest;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use manifests::kinds::{GROUP, Task};
use manifests::{codec, lifecycle};
use objects::registry::builtin::{self, CRD_GROUP, CRD_PLURAL};
use objects::{keys, metadata, object};
use serde_json::Value;
use store::KvItem;

use super::SnapshotError;

/// A group and a plural.
type ExportedResource<'a> = (&'a str, &'a str);

/// What workloads need comes before them. kubectl writes in the order of the file.
const FIRST: [ExportedResource<'_>; 12] = [
    ("", "namespaces"),
    ("", "limitranges"),
    ("networking.k8s.io", "networkpolicies"),
    ("", "serviceaccounts"),
    ("rbac.authorization.k8s.io", "roles"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("", "secrets"),
    ("", "configmaps"),
    ("", "persistentvolumeclaims"),
    ("", "services"),
    (GROUP, "frameworks"),
    (GROUP, "reservations"),
];

/// The result of an export.
#[derive(Debug, Default)]
pub struct NamespaceExport {
    /// The objects, in the order in which to apply them.
    pub manifests: Vec<Value>,
    /// What the user should know, with the objects that it concerns.
    pub warnings: BTreeMap<&'static str, Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExportVerdict {
    Include,
    /// Included, although it may have finished after the snapshot.
    RunsAgain,
    /// The cluster creates it again, or it has no meaning without the old state.
    Derived,
    Finished,
    Deleting,
    Encrypted,
    /// Data that an operator owns.
    Generated,
    BareVolume,
}

impl ExportVerdict {
    const fn warning(self) -> Option<&'static str> {
        Some(match self {
            Self::Include | Self::Derived => return None,
            Self::RunsAgain => "these were unfinished in the snapshot, and will run from the start",
            Self::Finished => "left out because they have finished, and would run again",
            Self::Deleting => {
                "left out because they were being deleted (an older snapshot may have them)"
            }
            Self::Encrypted => "left out because they are encrypted (pass --key-file or --pki-dir)",
            Self::Generated => {
                "left out because their controller creates them, perhaps with new content"
            }
            Self::BareVolume => "left out because they would be empty",
        })
    }
}

/// Returns true for the items that [`namespace`] reads.
pub(super) fn needs(key: &[u8], namespace: &str) -> bool {
    keys::parse(key).is_some_and(|key| match (key.group, key.plural) {
        ("", "namespaces") => key.name == namespace,
        (CRD_GROUP, CRD_PLURAL) => true,
        _ => key.namespace == Some(namespace),
    })
}

pub(super) fn namespace(
    items: &[KvItem],
    name: &str,
    kinds: &[String],
) -> Result<NamespaceExport, SnapshotError> {
    let own = keys::object("", "namespaces", None, name);
    if items.iter().all(|item| item.key != own) {
        return Err(SnapshotError::NoNamespace(name.to_owned()));
    }
    let decoded = items
        .iter()
        .filter_map(|item| Some((keys::parse(&item.key)?, object::decode(item))));
    let (definitions, mut objects): (Vec<_>, Vec<_>) =
        decoded.partition(|(key, _)| key.group == CRD_GROUP);
    let mut wanted = Vec::new();
    for kind in kinds {
        wanted.extend(resolve(kind, definitions.iter().map(|(_, crd)| crd))?);
    }
    objects.retain(|(key, _)| kinds.is_empty() || wanted.contains(&(key.group, key.plural)));
    objects.sort_by_key(|(key, _)| rank((key.group, key.plural)));
    let mut export = NamespaceExport::default();
    for (key, object) in objects {
        let resource = (key.group, key.plural);
        let verdict = classify(resource, &object);
        if let Some(warning) = verdict.warning() {
            let names = export.warnings.entry(warning).or_default();
            names.push(format!("{}/{}", key.plural, key.name));
        }
        if matches!(verdict, ExportVerdict::Include | ExportVerdict::RunsAgain) {
            export
                .manifests
                .push(manifest::from_stored(resource, object));
        }
    }
    Ok(export)
}

/// Returns the resources with this kind, plural or short name, which may end with `.GROUP`.
fn resolve<'a>(
    word: &str,
    definitions: impl Iterator<Item = &'a Value>,
) -> Result<Vec<ExportedResource<'a>>, SnapshotError> {
    let (name, group) = word.split_once('.').unwrap_or((word, ""));
    let mut found = Vec::new();
    for it in builtin::descriptors() {
        let mut names = it.short_names.iter().chain([&it.kind, &it.plural]);
        if (it.namespaced || it.id() == FIRST[0]) && names.any(|own| own.eq_ignore_ascii_case(name))
        {
            found.push(it.id());
        }
    }
    for spec in definitions.map(|crd| &crd["spec"]) {
        let all = &spec["names"];
        let names = elements(&all["shortNames"]).chain([&all["kind"], &all["plural"]]);
        let mut names = names.filter_map(Value::as_str);
        if spec["scope"] == "Namespaced" && names.any(|own| own.eq_ignore_ascii_case(name)) {
            found.extend(spec["group"].as_str().zip(all["plural"].as_str()));
        }
    }
    found.retain(|(own, _)| group.is_empty() || *own == group);
    match found.is_empty() {
        true => Err(SnapshotError::UnknownKind(word.to_owned())),
        false => Ok(found),
    }
}

/// Quotas come last, because objects that are older than a quota may exceed it.
fn rank(resource: ExportedResource<'_>) -> usize {
    let position = FIRST.iter().position(|first| *first == resource);
    position.unwrap_or(FIRST.len() + usize::from(resource == ("", "resourcequotas")))
}

fn classify(resource: ExportedResource<'_>, object: &Value) -> ExportVerdict {
    if !object["metadata"].is_object() {
        return ExportVerdict::Encrypted;
    }
    let mut owners = elements(&object["metadata"]["ownerReferences"]);
    match (resource, owners.find(|owner| owner["controller"] == true)) {
        _ if is_derived(resource, object) => return ExportVerdict::Derived,
        // Its data must be back before its owner starts. A Pod's own claim is ephemeral.
        (("", "persistentvolumeclaims"), Some(owner)) if owner["kind"] != "Pod" => {}
        (("", "secrets" | "configmaps"), Some(_)) => return ExportVerdict::Generated,
        (_, Some(_)) => return ExportVerdict::Derived,
        ((GROUP, "volumes"), None) => return ExportVerdict::BareVolume,
        (_, None) => {}
    }
    match has_finished(resource, object) {
        _ if metadata::is_deleting(object) => ExportVerdict::Deleting,
        Some(true) => ExportVerdict::Finished,
        Some(false) => ExportVerdict::RunsAgain,
        None => ExportVerdict::Include,
    }
}

/// Recognises the derived objects that may have no owner.
fn is_derived(resource: ExportedResource<'_>, object: &Value) -> bool {
    let name = metadata::text(object, "name");
    let labels = &object["metadata"]["labels"];
    let has = |field: &str| !object["spec"][field].is_null();
    match resource {
        ("" | "events.k8s.io", "events")
        | ("coordination.k8s.io", "leases")
        | (GROUP, "offers" | "peersets") => true,
        ("", "configmaps") => name == "kube-root-ca.crt",
        ("", "serviceaccounts") => {
            let settings = [
                "/imagePullSecrets",
                "/automountServiceAccountToken",
                "/metadata/annotations",
                "/metadata/labels",
            ];
            name == "default" && settings.iter().all(|path| object.pointer(path).is_none())
        }
        ("", "services" | "endpoints") | ("discovery.k8s.io", "endpointslices") => {
            let system = [("default", "kubernetes"), ("kube-system", "kube-dns")];
            system.contains(&(metadata::text(object, "namespace"), name))
                || labels["endpoints.kubernetes.io/managed-by"] == "endpoint-controller"
                || labels["endpointslice.kubernetes.io/managed-by"] == "mesos-dns.stoa.dev"
        }
        (GROUP, "frameworks") => {
            has("mesos")
                || name
                    .strip_prefix("pods.")
                    .is_some_and(|pool| object["spec"]["pool"] == pool)
        }
        (GROUP, "tasks") => has("mesos") || has("pod") || has("group"),
        (GROUP, "reservations") => has("mesos"),
        (GROUP, "volumes") => name.starts_with("pvc-"),
        _ => false,
    }
}

/// Returns `None` for what does not run to completion.
fn has_finished(resource: ExportedResource<'_>, object: &Value) -> Option<bool> {
    let status = &object["status"];
    match resource {
        ("", "pods") | (GROUP, "taskgroups") => Some(matches!(
            status["phase"].as_str(),
            Some("Succeeded" | "Finished" | "Failed")
        )),
        ("batch", "jobs") => Some(elements(&status["conditions"]).any(|condition| {
            let ends = ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"];
            condition["status"] == "True" && ends.iter().any(|end| condition["type"] == *end)
        })),
        (GROUP, "tasks") => Some(codec::from_value::<Task>(object).is_ok_and(|task| {
            let status = task.status.unwrap_or_default();
            let is_retried = lifecycle::should_retry(&task.spec, &status, 0).is_some();
            task.spec.killed || status.state.is_terminal() && !is_retried
        })),
        _ => None,
    }
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
