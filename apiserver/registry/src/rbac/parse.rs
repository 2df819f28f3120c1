//! Parses stored roles and bindings.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Map, Value};
use std::sync::Arc;
use stoa_manifests::codec;
use stoa_objects::keys::ObjectKeyParts;
use stoa_objects::metadata;

use super::rule::PolicyRule;
use super::service_account;

/// A role or a binding.
#[derive(Clone, Debug)]
pub enum RbacObject {
    /// A Role or ClusterRole.
    Role(RbacRole),
    /// A RoleBinding or ClusterRoleBinding.
    Binding(RbacBinding),
}

/// A Role or ClusterRole.
#[derive(Clone, Debug)]
pub struct RbacRole {
    /// None for a ClusterRole.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// Its own rules.
    pub rules: Arc<[PolicyRule]>,
    /// Its labels, by which aggregated roles select it.
    pub labels: Option<Map<String, Value>>,
    /// The selectors of an aggregated role; a malformed one is `None` and selects nothing. Empty: it
    /// has only its own rules.
    pub selectors: Vec<Option<LabelSelector>>,
}

/// A RoleBinding or ClusterRoleBinding.
#[derive(Clone, Debug)]
pub struct RbacBinding {
    /// None for a ClusterRoleBinding.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// True if it binds a ClusterRole.
    pub is_cluster_role: bool,
    /// The name of the role.
    pub role: String,
    /// The subjects that get the role.
    pub subjects: Vec<RbacSubject>,
}

/// A user or group in a binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RbacSubject {
    /// True for a group.
    pub is_group: bool,
    /// The name of the user or group.
    pub name: String,
    /// The subject as Kubernetes prints it.
    pub display: String,
}

impl RbacObject {
    pub(super) const fn as_cluster_role(&self) -> Option<&RbacRole> {
        match self {
            Self::Role(role) if role.namespace.is_none() => Some(role),
            Self::Role(_) | Self::Binding(_) => None,
        }
    }

    /// Parses an object of the group; none for other kinds.
    #[must_use]
    pub fn parse(parts: &ObjectKeyParts<'_>, object: &Value) -> Option<Self> {
        match parts.plural {
            "roles" | "clusterroles" => Some(Self::Role(role(parts, object))),
            "rolebindings" | "clusterrolebindings" => Some(Self::Binding(binding(parts, object))),
            _ => None,
        }
    }
}

fn role(parts: &ObjectKeyParts<'_>, object: &Value) -> RbacRole {
    let labels = object.pointer("/metadata/labels");
    RbacRole {
        namespace: parts.namespace.map(String::from),
        name: parts.name.to_owned(),
        rules: PolicyRule::from_role(object).into(),
        labels: labels.and_then(Value::as_object).cloned(),
        selectors: aggregation_selectors(object),
    }
}

/// The selectors of an aggregated role.
#[must_use]
pub fn aggregation_selectors(object: &Value) -> Vec<Option<LabelSelector>> {
    let selectors = object.pointer("/aggregationRule/clusterRoleSelectors");
    let selectors = selectors.and_then(Value::as_array);
    selectors
        .into_iter()
        .flatten()
        .map(|one| codec::from_value(one).ok())
        .collect()
}

fn binding(parts: &ObjectKeyParts<'_>, object: &Value) -> RbacBinding {
    let reference = &object["roleRef"];
    let subjects = object.get("subjects").and_then(Value::as_array);
    RbacBinding {
        namespace: parts.namespace.map(String::from),
        name: metadata::text(object, "name").to_owned(),
        is_cluster_role: text(reference, "kind") == "ClusterRole",
        role: text(reference, "name").to_owned(),
        subjects: subjects
            .into_iter()
            .flatten()
            .filter_map(|one| subject(one, parts.namespace))
            .collect(),
    }
}

/// A subject. A service account without a namespace is in the binding's.
fn subject(subject: &Value, namespace: Option<&str>) -> Option<RbacSubject> {
    let kind = text(subject, "kind");
    let name = text(subject, "name");
    let (is_group, name, shown) = match kind {
        "User" => (false, name.to_owned(), name.to_owned()),
        "Group" => (true, name.to_owned(), name.to_owned()),
        "ServiceAccount" => {
            let own = Some(text(subject, "namespace")).filter(|own| !own.is_empty());
            let namespace = own.or(namespace)?;
            let user = service_account(namespace, name);
            (false, user, format!("{name}/{namespace}"))
        }
        _ => return None,
    };
    Some(RbacSubject {
        is_group,
        name,
        display: format!("{kind} {shown:?}"),
    })
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}
