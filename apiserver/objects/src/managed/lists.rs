//! Merge rules for lists and maps of the built-in kinds. Kubernetes declares them as markers on its
//! Go types (`+listType`, `+mapType`, `patchMergeKey`), which the k8s-openapi schemas lack.
//!
//! A path consists of field names joined by dots. A list and its entries have the same path, such
//! as `secrets` in a ServiceAccount. Paths that are not listed here use the defaults: lists are
//! atomic, and maps are granular.

use serde_json::{Map, Value, json};

/// How a list is merged. A list without an entry here is replaced as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListMergeType {
    /// A set of unique scalars.
    Set,
    /// A list of maps, identified by these key fields.
    Keyed(&'static [&'static str]),
}

/// The rules for one path in a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MergeRule {
    kind: &'static str,
    path: &'static str,
    /// The rule for the list at this path. None: it is atomic, or there is no list.
    pub list: Option<ListMergeType>,
    /// Whether the map at this path, or each map in the list, is atomic.
    pub is_atomic_map: bool,
    /// The merge key for strategic merge patches. Empty for a set of scalars. `None` if a patch
    /// replaces the list.
    pub merge_key: Option<&'static str>,
}

const fn default_rule(kind: &'static str, path: &'static str) -> MergeRule {
    MergeRule {
        kind,
        path,
        list: None,
        is_atomic_map: false,
        merge_key: None,
    }
}

/// A list of maps that apply merges by all keys, and a strategic merge patch by the first.
const fn keyed(kind: &'static str, path: &'static str, key: &'static [&'static str]) -> MergeRule {
    MergeRule {
        list: Some(ListMergeType::Keyed(key)),
        merge_key: Some(key[0]),
        ..default_rule(kind, path)
    }
}

/// A list of maps that apply merges by key, but a strategic merge patch replaces.
const fn keyed_for_apply(
    kind: &'static str,
    path: &'static str,
    key: &'static [&'static str],
) -> MergeRule {
    MergeRule {
        list: Some(ListMergeType::Keyed(key)),
        ..default_rule(kind, path)
    }
}

const fn atomic(kind: &'static str, path: &'static str) -> MergeRule {
    MergeRule {
        is_atomic_map: true,
        ..default_rule(kind, path)
    }
}

const NAME: &[&str] = &["name"];
const TYPE: &[&str] = &["type"];

/// Server-side apply identifies a port by both fields. A strategic merge patch uses only the
/// number.
const PORT: &[&str] = &["port", "protocol"];

/// The rules for every kind.
const METADATA: [MergeRule; 2] = [
    MergeRule {
        list: Some(ListMergeType::Set),
        merge_key: Some(""),
        ..default_rule("", "metadata.finalizers")
    },
    MergeRule {
        is_atomic_map: true,
        ..keyed("", "metadata.ownerReferences", &["uid"])
    },
];

const RULES: [MergeRule; 30] = [
    keyed("Namespace", "status.conditions", TYPE),
    MergeRule {
        is_atomic_map: true,
        ..keyed("ServiceAccount", "secrets", NAME)
    },
    keyed("Service", "spec.ports", PORT),
    atomic("Service", "spec.selector"),
    keyed("Service", "status.conditions", TYPE),
    atomic("ResourceQuota", "spec.scopeSelector"),
    atomic("Event", "involvedObject"),
    atomic("Event", "related"),
    atomic("Event", "regarding"),
    keyed_for_apply("CustomResourceDefinition", "status.conditions", TYPE),
    keyed_for_apply("CertificateSigningRequest", "status.conditions", TYPE),
    atomic("RoleBinding", "roleRef"),
    atomic("ClusterRoleBinding", "roleRef"),
    keyed("ValidatingWebhookConfiguration", "webhooks", NAME),
    keyed(
        "ValidatingWebhookConfiguration",
        "webhooks.matchConditions",
        NAME,
    ),
    atomic(
        "ValidatingWebhookConfiguration",
        "webhooks.namespaceSelector",
    ),
    atomic("ValidatingWebhookConfiguration", "webhooks.objectSelector"),
    keyed("MutatingWebhookConfiguration", "webhooks", NAME),
    keyed(
        "MutatingWebhookConfiguration",
        "webhooks.matchConditions",
        NAME,
    ),
    atomic("MutatingWebhookConfiguration", "webhooks.namespaceSelector"),
    atomic("MutatingWebhookConfiguration", "webhooks.objectSelector"),
    keyed("ValidatingAdmissionPolicy", "spec.matchConditions", NAME),
    keyed("ValidatingAdmissionPolicy", "spec.variables", NAME),
    atomic("ValidatingAdmissionPolicy", "spec.paramKind"),
    atomic("ValidatingAdmissionPolicy", "spec.matchConstraints"),
    atomic("ValidatingAdmissionPolicy", "spec.variables"),
    keyed_for_apply("ValidatingAdmissionPolicy", "status.conditions", TYPE),
    atomic("ValidatingAdmissionPolicyBinding", "spec.paramRef"),
    atomic("ValidatingAdmissionPolicyBinding", "spec.matchResources"),
    MergeRule {
        list: Some(ListMergeType::Set),
        ..default_rule("ValidatingAdmissionPolicyBinding", "spec.validationActions")
    },
];

/// Returns the rules for a path in a kind, or `None` for the defaults.
#[must_use]
pub(crate) fn rule_for(kind: &str, path: &str) -> Option<MergeRule> {
    let common = METADATA.iter().find(|rule| rule.path == path);
    let mut own = RULES
        .iter()
        .filter(|rule| rule.kind == kind && rule.path == path);
    let first = common.or_else(|| own.next()).copied()?;
    // The list and its entries may have separate rules.
    Some(own.fold(first, |known, rule| MergeRule {
        list: known.list.or(rule.list),
        is_atomic_map: known.is_atomic_map || rule.is_atomic_map,
        merge_key: known.merge_key.or(rule.merge_key),
        ..known
    }))
}

/// Adds the rules to a published OpenAPI schema. `path` is the schema's path in the kind.
///
/// Clients use them to decide which lists a patch merges. A client that assumed replacement would
/// send the whole list, the server would merge it, and no entry could ever be removed.
pub(crate) fn publish(kind: &str, path: &str, schema: &mut Value) {
    let Some(node) = schema.as_object_mut() else {
        return;
    };
    let found = rule_for(kind, path).unwrap_or(default_rule("", ""));
    if node.contains_key("items") {
        node.extend(extensions(&found));
    } else if found.is_atomic_map {
        node.insert("x-kubernetes-map-type".into(), "atomic".into());
    }
    for part in ["items", "additionalProperties"] {
        if let Some(below) = node.get_mut(part) {
            publish(kind, path, below);
        }
    }
    let fields = node.get_mut("properties").and_then(Value::as_object_mut);
    for (name, below) in fields.into_iter().flatten() {
        let dot = if path.is_empty() { "" } else { "." };
        publish(kind, &format!("{path}{dot}{name}"), below);
    }
}

/// Returns a list's rules as `x-kubernetes-*` schema extensions.
fn extensions(rule: &MergeRule) -> Map<String, Value> {
    let mut words = match rule.list {
        Some(ListMergeType::Set) => json!({"x-kubernetes-list-type": "set"}),
        Some(ListMergeType::Keyed(keys)) => {
            json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys})
        }
        None => json!({"x-kubernetes-list-type": "atomic"}),
    };
    if let Some(key) = rule.merge_key {
        words["x-kubernetes-patch-strategy"] = "merge".into();
        if !key.is_empty() {
            words["x-kubernetes-patch-merge-key"] = key.into();
        }
    }
    words.as_object().cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::openapi;
    use crate::registry::{ResourceRegistry, builtin};

    /// What Kubernetes 1.36 publishes for the kinds served here, except within values that are atomic
    /// anyway. All other lists are atomic, and patches replace them. All other maps are granular.
    const PUBLISHED: &str = "\
        CertificateSigningRequest status.conditions: map by type
        ClusterRoleBinding roleRef: atomic map
        CustomResourceDefinition status.conditions: map by type
        Event involvedObject: atomic map
        Event regarding: atomic map
        Event related: atomic map
        MutatingWebhookConfiguration webhooks.matchConditions: map by name, patched by name
        MutatingWebhookConfiguration webhooks.namespaceSelector: atomic map
        MutatingWebhookConfiguration webhooks.objectSelector: atomic map
        MutatingWebhookConfiguration webhooks: map by name, patched by name
        Namespace status.conditions: map by type, patched by type
        ObjectMeta finalizers: set, patched
        ObjectMeta ownerReferences: atomic map
        ObjectMeta ownerReferences: map by uid, patched by uid
        ResourceQuota spec.scopeSelector: atomic map
        RoleBinding roleRef: atomic map
        Service spec.ports: map by port+protocol, patched by port
        Service spec.selector: atomic map
        Service status.conditions: map by type, patched by type
        ServiceAccount secrets: atomic map
        ServiceAccount secrets: map by name, patched by name
        ValidatingAdmissionPolicy spec.matchConditions: map by name, patched by name
        ValidatingAdmissionPolicy spec.matchConstraints: atomic map
        ValidatingAdmissionPolicy spec.paramKind: atomic map
        ValidatingAdmissionPolicy spec.variables: atomic map
        ValidatingAdmissionPolicy spec.variables: map by name, patched by name
        ValidatingAdmissionPolicy status.conditions: map by type
        ValidatingAdmissionPolicyBinding spec.matchResources: atomic map
        ValidatingAdmissionPolicyBinding spec.paramRef: atomic map
        ValidatingAdmissionPolicyBinding spec.validationActions: set
        ValidatingWebhookConfiguration webhooks.matchConditions: map by name, patched by name
        ValidatingWebhookConfiguration webhooks.namespaceSelector: atomic map
        ValidatingWebhookConfiguration webhooks.objectSelector: atomic map
        ValidatingWebhookConfiguration webhooks: map by name, patched by name";

    fn rule(schema: &Value) -> Option<String> {
        let word = |name: &str| schema[name].as_str();
        if word("x-kubernetes-map-type") == Some("atomic") {
            return Some("atomic map".to_owned());
        }
        let keys = schema["x-kubernetes-list-map-keys"].as_array();
        let keys: Vec<&str> = keys
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        let list = match word("x-kubernetes-list-type")? {
            "map" => format!("map by {}", keys.join("+")),
            other => other.to_owned(),
        };
        let patched = match (
            word("x-kubernetes-patch-strategy"),
            word("x-kubernetes-patch-merge-key"),
        ) {
            (None, _) => String::new(),
            (Some(_), None) => ", patched".to_owned(),
            (Some(_), Some(key)) => format!(", patched by {key}"),
        };
        Some(format!("{list}{patched}")).filter(|rule| rule != "atomic")
    }

    fn rules(place: &str, path: &str, schema: &Value, found: &mut BTreeSet<String>) {
        if let Some(rule) = rule(schema) {
            found.insert(format!("{place} {path}: {rule}"));
        }
        for part in ["items", "additionalProperties"] {
            if let Some(below) = schema.get(part) {
                rules(place, path, below, found);
            }
        }
        for (name, below) in schema["properties"].as_object().into_iter().flatten() {
            let dot = if path.is_empty() { "" } else { "." };
            rules(place, &format!("{path}{dot}{name}"), below, found);
        }
    }

    #[test]
    fn every_published_rule_is_that_of_kubernetes() {
        let registry = ResourceRegistry::new(builtin::descriptors().to_vec(), 1);
        let mut found = BTreeSet::new();
        for document in openapi::documents(&registry) {
            let document: Value = serde_json::from_str(&document.text).unwrap();
            for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
                rules(name.rsplit('.').next().unwrap(), "", schema, &mut found);
            }
        }
        let expected: BTreeSet<String> = PUBLISHED.lines().map(|l| l.trim().to_owned()).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_users_kind_of_the_same_name_has_its_own_rules() {
        let ours = builtin::descriptors().iter().find(|d| d.kind == "Service");
        let theirs = crate::registry::ResourceDescriptor {
            group: "example.com".into(),
            origin: crate::registry::ResourceOrigin::Definition,
            ..(**ours.unwrap()).clone()
        };
        let registry = ResourceRegistry::new(vec![Arc::new(theirs)], 1);
        let documents = openapi::documents(&registry);
        assert!(
            !documents[0]
                .text
                .contains("x-kubernetes-patch-merge-key\":\"port")
        );
    }
}
