//! Chooses the objects of a namespace that a user must create again, and their order. The objects
//! are JSON trees, because any custom resource may be among them.

mod manifest;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use manifests::kinds::{GROUP, Task, VolumeObject};
use manifests::storage::VOLUME_NAMESPACE;
use manifests::{codec, lifecycle};
use objects::registry::builtin::{self, CRD_GROUP, CRD_PLURAL};
use objects::{keys, metadata, object};
use registry::uploads;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::KvItem;

use super::SnapshotError;

/// A group and a plural.
pub type ExportedResource<'a> = (&'a str, &'a str);

/// On an exported claim: the agent that had its volume. `stoa claim import` prefers that agent if no
/// workload places the claim.
pub const PREVIOUS_AGENT_ANNOTATION: &str = "stoa.dev/previous-agent";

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

/// Admission then refuses such work, so it never runs without them.
const LACKS_UPLOADS: &str =
    "the files or items that were sent for these are not saved; submit them again with `stoa run`";

/// The result of an export.
#[derive(Debug, Default)]
pub struct NamespaceExport {
    /// The objects, in the order in which to apply them.
    pub objects: Vec<ExportedObject>,
    /// What the user should know, with the objects that it concerns.
    pub warnings: BTreeMap<&'static str, Vec<String>>,
}

/// An object as its cluster had it. A backup stores it in this form.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportedObject {
    /// Empty for the core group.
    pub group: String,
    /// Such as `secrets`.
    pub plural: String,
    /// With its uid, owners, field managers and status.
    pub object: Value,
}

impl ExportedObject {
    /// Returns the group and the plural.
    #[must_use]
    pub fn resource(&self) -> ExportedResource<'_> {
        (&self.group, &self.plural)
    }

    /// Returns `PLURAL/NAME`.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{}/{}", self.plural, metadata::text(&self.object, "name"))
    }

    /// Returns the object without what its cluster has added.
    #[must_use]
    pub fn manifest(&self) -> Value {
        manifest::from_stored(self.resource(), self.object.clone())
    }

    /// Whether it must exist before any workload does.
    #[must_use]
    pub fn precedes_workloads(&self) -> bool {
        FIRST.contains(&self.resource())
    }

    /// Returns a claim's `volumeName`, if its user has chosen that.
    #[must_use]
    pub fn chosen_volume(&self) -> Option<&str> {
        let name = self.object["spec"]["volumeName"].as_str()?;
        if !manifest::is_set_by_client(&self.object, "/f:volumeName") {
            return None;
        }
        Some(name)
    }
}

impl NamespaceExport {
    /// Adds an object at its place in the order, unless it is to be left out.
    pub fn add(&mut self, resource: ExportedResource<'_>, name: &str, object: Value) {
        let (group, plural) = resource;
        let verdict = classify(resource, &object);
        if let Some(warning) = verdict.warning() {
            let names = self.warnings.entry(warning).or_default();
            names.push(format!("{plural}/{name}"));
        }
        if matches!(verdict, ExportVerdict::Include | ExportVerdict::RunsAgain) {
            if uploads::names_in(&object["spec"].to_string())
                .next()
                .is_some()
            {
                let names = self.warnings.entry(LACKS_UPLOADS).or_default();
                names.push(format!("{plural}/{name}"));
            }
            let own = rank(resource);
            let index = self
                .objects
                .partition_point(|other| rank(other.resource()) <= own);
            let exported = ExportedObject {
                group: group.to_owned(),
                plural: plural.to_owned(),
                object,
            };
            self.objects.insert(index, exported);
        }
    }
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

    BareVolume,
}

impl ExportVerdict {
    const fn warning(self) -> Option<&'static str> {
        Some(match self {
            Self::Include | Self::Derived => return None,
            Self::RunsAgain => {
                "these were unfinished, and will run from the start when they are restored"
            }
            Self::Finished => "left out because they have finished, and would run again",
            Self::Deleting => {
                "left out because they were being deleted (an older backup may have them)"
            }
            Self::Encrypted => "left out because they are encrypted (pass --key-file or --pki-dir)",
            Self::BareVolume => "left out because they would be empty",
        })
    }
}

/// Returns true for the items that [`namespace`] reads.
pub(super) fn needs(key: &[u8], namespace: &str) -> bool {
    keys::parse(key).is_some_and(|key| match (key.group, key.plural) {
        ("", "namespaces") => key.name == namespace,
        (CRD_GROUP, CRD_PLURAL) => true,
        (GROUP, "volumes") if key.namespace == Some(VOLUME_NAMESPACE) => true,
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
    let volumes = objects
        .iter()
        .filter(|(key, _)| (key.group, key.plural) == (GROUP, "volumes"));
    let agents: BTreeMap<&str, String> = volumes
        .filter_map(|(key, volume)| {
            Some((
                key.name,
                codec::from_value::<VolumeObject>(volume).ok()?.spec.agent,
            ))
        })
        .collect();
    objects.retain(|(key, _)| key.namespace.is_none_or(|own| own == name));
    objects.retain(|(key, _)| kinds.is_empty() || wanted.contains(&(key.group, key.plural)));
    let mut export = NamespaceExport::default();
    for (key, mut object) in objects {
        let resource = (key.group, key.plural);
        if resource == ("", "persistentvolumeclaims")
            && let Some(agent) = object["spec"]["volumeName"]
                .as_str()
                .and_then(|volume| agents.get(volume))
        {
            object["metadata"]["annotations"][PREVIOUS_AGENT_ANNOTATION] = agent.as_str().into();
        }
        export.add(resource, key.name, object);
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
    if found.is_empty() {
        Err(SnapshotError::UnknownKind(word.to_owned()))
    } else {
        Ok(found)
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
        // An operator would generate other passwords and keys than those that the data needs.
        (("", "secrets" | "configmaps"), Some(_)) => {}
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

/// Recognises the objects that the cluster creates, and that may have no owner. For `null`, it says
/// whether all objects of the resource are such.
#[must_use]
pub fn is_derived(resource: ExportedResource<'_>, object: &Value) -> bool {
    let name = metadata::text(object, "name");
    let labels = &object["metadata"]["labels"];
    let has = |field: &str| !object["spec"][field].is_null();
    match resource {
        ("" | "events.k8s.io", "events")
        | ("coordination.k8s.io", "leases")
        | ("storage.k8s.io", "csistoragecapacities")
        | (GROUP, "offers" | "peersets" | "runhistories" | "uploads") => true,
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
