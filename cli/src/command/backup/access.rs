//! Keeps a restore from giving back access that somebody may have taken away since the backup.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::rbac::v1::{Role, RoleBinding, Subject};
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_apiserver::backup::export::ExportedObject;

use super::objects::RestoredObject;
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::exit::CliResult;
use crate::header::{ObjectIdentity, object_meta};

const RBAC: &str = "rbac.authorization.k8s.io";
const ROLES: (&str, &str) = (RBAC, "roles");
const BINDINGS: (&str, &str) = (RBAC, "rolebindings");

const CHANGED: &str = "deleted or changed since the backup";

/// Where a backup is restored, which decides what is known of the access that holds now.
#[derive(Clone, Copy)]
pub(super) enum AccessTarget<'a> {
    /// It has existed since the backup, so whatever it lacks was taken away.
    SameNamespace,
    /// The namespace was lost, and with it the knowledge of who had been removed.
    NewNamespace,
    /// A copy, for those who still have access to the original.
    Rehearsal { original: &'a str },
}

/// Takes the writes that would give such access out of a plan. Returns the reason for each, by label.
pub(super) async fn withhold(
    cluster: &ClusterConnection,
    objects: &mut Vec<RestoredObject<'_>>,
    target: AccessTarget<'_>,
) -> CliResult<BTreeMap<String, String>> {
    let mut rules = AccessRules::new(&cluster.namespace, objects)?;
    match target {
        AccessTarget::SameNamespace => rules.is_same_namespace = true,
        AccessTarget::NewNamespace => {}
        AccessTarget::Rehearsal { original } => {
            rules.original_roles = list(cluster, original, ROLES.1).await?;
            rules.original_bindings = list(cluster, original, BINDINGS.1).await?;
        }
    }

    let mut withheld = BTreeMap::new();
    for object in objects.iter_mut() {
        let is_written = object.present.is_none() || object.replacement.is_some();
        if is_written && let Some(reason) = rules.reason(object.saved, object.present.as_ref())? {
            object.replacement = None;
            withheld.insert(object.saved.label(), reason);
        }
    }
    objects.retain(|it| it.present.is_some() || !withheld.contains_key(&it.saved.label()));
    Ok(withheld)
}

/// Returns nothing if the user may not read them, since no access can then be confirmed.
async fn list<T: DeserializeOwned>(
    cluster: &ClusterConnection,
    namespace: &str,
    plural: &str,
) -> CliResult<Vec<T>> {
    let namespace = path_segment(namespace);
    let path = format!("/apis/{RBAC}/v1/namespaces/{namespace}/{plural}");
    match cluster.send(CliRequest::get(path)).await {
        Ok(response) => decode(&response.value["items"]),
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(Vec::new()),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

#[derive(Default)]
struct AccessRules<'a> {
    namespace: &'a str,
    is_same_namespace: bool,
    saved_roles: Vec<Role>,
    /// The names of the Roles that the target binds to others than its own service accounts.
    bound_roles: BTreeSet<String>,
    /// What the original of a rehearsal has now.
    original_roles: Vec<Role>,
    original_bindings: Vec<RoleBinding>,
}

impl<'a> AccessRules<'a> {
    fn new(namespace: &'a str, objects: &[RestoredObject<'_>]) -> CliResult<Self> {
        let mut rules = Self {
            namespace,
            ..Self::default()
        };
        for object in objects {
            match (object.saved.resource(), &object.present) {
                (ROLES, _) => rules.saved_roles.push(decode(&object.saved.object)?),
                (BINDINGS, Some(present)) => {
                    let binding: RoleBinding = decode(present)?;
                    if binding.role_ref.kind == "Role" && !rules.outsiders(&binding).is_empty() {
                        rules.bound_roles.insert(binding.role_ref.name);
                    }
                }
                _ => {}
            }
        }
        Ok(rules)
    }

    /// Returns why this object must not be created, or replace the `present` one.
    fn reason(&self, saved: &ExportedObject, present: Option<&Value>) -> CliResult<Option<String>> {
        if is_login(saved) {
            return Ok(Some("a Mesos login".to_owned()));
        }
        if saved.group != RBAC {
            return Ok(None);
        }
        if let Some(present) = present {
            let differs = |field: &&str| present[field] != saved.object[field];
            let is_changed = ["roleRef", "rules", "subjects"].iter().any(differs);
            return Ok(is_changed.then(|| CHANGED.to_owned()));
        }
        if self.is_same_namespace {
            return Ok(Some(CHANGED.to_owned()));
        }
        if saved.resource() == ROLES {
            let name = ObjectIdentity::of(&saved.object).name;
            return Ok(self.bound_roles.contains(name).then(|| CHANGED.to_owned()));
        }

        let binding: RoleBinding = decode(&saved.object)?;
        let mut subjects = self.outsiders(&binding);
        subjects.retain(|subject| !self.still_has(subject, &binding));
        let names = subjects.iter().map(|it| format!("{} {}", it.kind, it.name));
        Ok((!subjects.is_empty()).then(|| Vec::from_iter(names).join(", ")))
    }

    /// Returns the subjects besides the namespace's own service accounts. Those are created again, so
    /// that no earlier token works for them.
    fn outsiders<'b>(&self, binding: &'b RoleBinding) -> Vec<&'b Subject> {
        let namespace = self.namespace;
        let users = format!("system:serviceaccount:{namespace}:");
        let group = format!("system:serviceaccounts:{namespace}");
        let is_own = |subject: &Subject| match &*subject.kind {
            "ServiceAccount" => {
                ["", namespace].contains(&subject.namespace.as_deref().unwrap_or_default())
            }
            "User" => subject.name.starts_with(&users),
            _ => subject.name == group,
        };
        Vec::from_iter(binding.subjects.iter().flatten().filter(|it| !is_own(it)))
    }

    /// Whether the original gives the subject all that this binding would.
    fn still_has(&self, subject: &Subject, binding: &RoleBinding) -> bool {
        let role = &binding.role_ref;
        let rules = |roles: &[Role]| {
            let mut roles = roles.iter();
            let found = roles.find(|it| it.metadata.name.as_ref() == Some(&role.name));
            found.and_then(|it| it.rules.clone())
        };
        let is_bound = self.original_bindings.iter().any(|other| {
            other.role_ref == *role && other.subjects.iter().flatten().any(|it| it == subject)
        });
        is_bound && (role.kind != "Role" || rules(&self.saved_roles) == rules(&self.original_roles))
    }
}

/// A login that is written again counts as newly issued, so it also escapes its Revocation. A copy in
/// a rehearsal would take over as soon as the original is deleted.
fn is_login(saved: &ExportedObject) -> bool {
    let annotations = || object_meta(&saved.object).annotations.unwrap_or_default();
    saved.resource() == ("", "secrets")
        && saved.object["type"] == "kubernetes.io/basic-auth"
        && annotations().contains_key("kubernetes.io/service-account.name")
}
