//! Chooses the objects of a namespace that a user must create again, and their order. The objects
//! are JSON trees, because any custom resource may be among them.

mod manifest;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::kinds::{GROUP, VolumeObject};
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_objects::registry::builtin::{self, CRD_GROUP, CRD_PLURAL};
use stoa_objects::{keys, metadata, object};
use stoa_registry::ended_work::has_finished;
use stoa_registry::uploads;
use stoa_store::KvItem;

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

/// The kind, in the label of an omission, for ended work with its logs and files.
pub const RESULTS: &str = "results";

/// The result of an export.
#[derive(Debug, Default)]
pub struct NamespaceExport {
    /// The objects, in the order in which to apply them.
    pub objects: Vec<ExportedObject>,
    /// Work that has ended, and would run again if it were applied.
    pub ended: Vec<ExportedObject>,
    /// Why each part that a user would miss is left out, by `KIND/NAME`.
    pub omitted: BTreeMap<String, String>,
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
        let exported = ExportedObject {
            group: group.to_owned(),
            plural: plural.to_owned(),
            object,
        };
        match verdict {
            ExportVerdict::Include => self.insert(exported),
            ExportVerdict::RunsAgain => {
                let warning =
                    "these were unfinished, and will run from the start when they are restored";
                self.warn(warning, &exported);
                self.insert(exported);
            }
            ExportVerdict::Derived => {}
            ExportVerdict::Finished => self.ended.push(exported),
            ExportVerdict::Deleting => self.warn(
                "left out because they were being deleted (an older backup may have them)",
                &exported,
            ),
            ExportVerdict::Encrypted => {
                self.omit(plural, name, "encrypted: pass --key-file or --pki-dir");
            }
            ExportVerdict::BareVolume => {
                self.omit(plural, name, "only the files of claims can be saved");
            }
        }
    }

    fn insert(&mut self, exported: ExportedObject) {
        let own = rank(exported.resource());
        let index = self
            .objects
            .partition_point(|other| rank(other.resource()) <= own);
        self.objects.insert(index, exported);
    }

    fn warn(&mut self, warning: &'static str, exported: &ExportedObject) {
        let labels = self.warnings.entry(warning).or_default();
        labels.push(exported.label());
    }

    fn omit(&mut self, kind: &str, name: &str, cause: &str) {
        let label = format!("{kind}/{name}");
        self.omitted.insert(label, cause.to_owned());
    }

    /// Records what a backup would have saved beside the objects. `items` are those of the snapshot.
    fn omit_files(&mut self, namespace: &str, items: &[KvItem]) {
        for name in named_uploads(&self.objects) {
            let key = uploads::key(namespace, &name);
            if items.iter().any(|item| item.key == key) {
                let cause = "a snapshot has no sent files or items";
                self.omit(uploads::PLURAL, &name, cause);
            }
        }
        for ended in std::mem::take(&mut self.ended) {
            let name = metadata::text(&ended.object, "name");
            let cause = "it has ended, and a snapshot has no logs or files";
            self.omit(RESULTS, name, cause);
        }
    }
}

/// Returns the names of the Uploads that these objects may need.
#[must_use]
pub fn named_uploads(objects: &[ExportedObject]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for exported in objects {
        let json = exported.object.to_string();
        names.extend(uploads::names_in(&json).map(str::to_owned));
    }
    names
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
    let keyed = || {
        let all = items.iter();
        all.filter_map(|item| Some((keys::parse(&item.key)?, item)))
    };
    let definitions = keyed().filter(|(key, _)| key.group == CRD_GROUP);
    let definitions = Vec::from_iter(definitions.map(|(_, item)| object::decode(item)));
    let mut wanted = Vec::new();
    for kind in kinds {
        wanted.extend(resolve(kind, definitions.iter())?);
    }
    let agents: BTreeMap<&str, String> = keyed()
        .filter(|(key, _)| (key.group, key.plural) == (GROUP, "volumes"))
        .filter_map(|(key, item)| {
            let volume: VolumeObject = object::decode_as(&item.value)?;
            Some((key.name, volume.spec.agent))
        })
        .collect();

    let objects = keyed()
        .filter(|(key, _)| key.group != CRD_GROUP && key.namespace.is_none_or(|own| own == name))
        .filter(|(key, _)| kinds.is_empty() || wanted.contains(&(key.group, key.plural)));
    let mut export = NamespaceExport::default();
    for (key, item) in objects {
        let mut object = object::decode(item);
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
    export.omit_files(name, items);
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
        // Its work has given way to a quota. Other histories go with their Job.
        ((GROUP, "runhistories"), None) => return ExportVerdict::Finished,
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
        | (GROUP, "offers" | "peersets" | "uploads") => true,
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

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
