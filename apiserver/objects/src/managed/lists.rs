//! Merge rules for lists and maps of the built-in kinds. Kubernetes declares them as markers on its
//! Go types (`+listType`, `+mapType`, `patchMergeKey`), which the k8s-openapi schemas lack. They
//! are options in `protobuf/kinds.txt`.
//!
//! A rule belongs to a type or to a field of a type, so `PodSpec.containers` is merged alike in
//! every kind that has a `PodSpec`. Without a rule, lists are atomic and maps are granular.

use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoMessageLayout, ProtoOptions};

use crate::protobuf::tables;

/// How server-side apply merges a list that is not atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListMergeType {
    /// A set of unique scalars.
    Set,
    /// A list of maps, identified by these key fields. A key may have a default.
    Keyed(Vec<(&'static str, Option<Value>)>),
}

/// The rules for one value in an object, and a cursor to those of the values within it.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeRules {
    /// The field that holds the value. `None` for an object, and for an entry of a list or map.
    holder: Option<&'static ProtoField>,
    /// The type of the value, or of its entries.
    type_: Option<&'static ProtoMessageLayout>,
}

impl MergeRules {
    /// Returns the rules for an object of a kind.
    #[must_use]
    pub fn of_kind(api_version: &str, kind: &str) -> Self {
        Self {
            holder: None,
            type_: tables::kind(api_version, kind),
        }
    }

    /// Returns the rules for the metadata of any object.
    pub(crate) fn of_object_meta() -> Self {
        Self {
            holder: None,
            type_: Some(tables::table().layout_by_name("meta.ObjectMeta")),
        }
    }

    /// Moves to a field of this value, or of an entry of this list.
    #[must_use]
    pub fn field(self, name: &str) -> Self {
        if self.is_map_field() {
            return self.entry();
        }
        let holder = self.type_.and_then(|type_| tables::json_field(type_, name));
        Self {
            holder,
            type_: holder.and_then(tables::message_of),
        }
    }

    /// Moves to an entry of this list or map.
    pub(crate) const fn entry(self) -> Self {
        Self {
            holder: None,
            ..self
        }
    }

    /// Returns how server-side apply merges this list, or `None` if it is atomic.
    pub(crate) fn list_type(self) -> Option<ListMergeType> {
        let Some(keys) = self.options().get("keys") else {
            return self.options().has("set").then_some(ListMergeType::Set);
        };
        let keys = keys.split('+').map(|key| {
            let (name, default) = key.split_once(':').unwrap_or((key, ""));
            (name, codec::from_str(default).ok())
        });
        Some(ListMergeType::Keyed(keys.collect()))
    }

    /// Returns true if this map has a single owner.
    pub(crate) fn is_atomic_map(self) -> bool {
        let is_atomic_type = self.type_.is_some_and(|type_| type_.options.has("atomic"));
        self.options().has("atomic") || is_atomic_type && !self.is_map_field()
    }

    /// Returns the key by which a strategic merge patch merges this list. It is empty for a set of
    /// scalars, and `None` if a patch replaces the list.
    #[must_use]
    pub fn merge_key(self) -> Option<&'static str> {
        let mut strategies = self.options().get("patch")?.split(',');
        let key = self.options().get("merge-key").unwrap_or_default();
        strategies.any(|one| one == "merge").then_some(key)
    }

    /// Returns true if this map, or each entry of this list, holds one of several alternatives, so
    /// that an apply removes the fields that it does not name.
    pub(crate) fn retains_keys(self) -> bool {
        let strategies = self.options().get("patch").unwrap_or_default();
        strategies.split(',').any(|one| one == "retainKeys")
    }

    /// Returns true if a strategic merge patch replaces this map.
    pub(crate) fn is_replaced_by_patches(self) -> bool {
        self.options().get("patch") == Some("replace")
    }

    /// Adds the rules to this value's published OpenAPI schema.
    ///
    /// Clients use them to decide which lists a patch merges. A client that assumed replacement
    /// would send the whole list, the server would merge it, and no entry could ever be removed.
    pub(crate) fn publish(self, schema: &mut Value) {
        if !schema.is_object() || self.holder.is_none() && self.type_.is_none() {
            return;
        }
        if schema.get("items").is_some() {
            self.publish_list_type(schema);
        } else if self.is_atomic_map() {
            schema["x-kubernetes-map-type"] = "atomic".into();
        }
        for (option, extension) in [
            ("patch", "x-kubernetes-patch-strategy"),
            ("merge-key", "x-kubernetes-patch-merge-key"),
        ] {
            if let Some(value) = self.options().get(option) {
                schema[extension] = value.into();
            }
        }
        for part in ["items", "additionalProperties"] {
            if let Some(below) = schema.get_mut(part) {
                self.entry().publish(below);
            }
        }
        let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
        for (name, below) in fields.into_iter().flatten() {
            self.field(name).publish(below);
        }
    }

    fn publish_list_type(self, schema: &mut Value) {
        schema["x-kubernetes-list-type"] = match self.list_type() {
            None => "atomic".into(),
            Some(ListMergeType::Set) => "set".into(),
            Some(ListMergeType::Keyed(keys)) => {
                let names: Vec<&str> = keys.iter().map(|(name, _default)| *name).collect();
                schema["x-kubernetes-list-map-keys"] = json!(names);
                for (name, default) in keys {
                    let key = schema.pointer_mut(&format!("/items/properties/{name}"));
                    if let Some(key) = key
                        && let Some(default) = default
                    {
                        key["default"] = default;
                    }
                }
                "map".into()
            }
        };
    }

    fn options(self) -> ProtoOptions {
        self.holder.map(|field| field.options).unwrap_or_default()
    }

    fn is_map_field(self) -> bool {
        self.holder
            .is_some_and(|field| field.cardinality == ProtoCardinality::Map)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::openapi;
    use crate::registry::{ResourceRegistry, builtin};

    /// What Kubernetes 1.36 publishes for these kinds, except within values that are atomic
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
        PodDisruptionBudget spec.selector: atomic map
        PodDisruptionBudget status.conditions: map by type, patched by type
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
        if schema["x-kubernetes-map-type"] == "atomic"
            || schema["x-kubernetes-list-type"] == "atomic"
        {
            return;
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
        for document in openapi::documents(&registry, &[]) {
            let document: Value = serde_json::from_slice(&document.text).unwrap();
            for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
                let kind = name.rsplit('.').next().unwrap();
                if PUBLISHED.contains(&format!(" {kind} ")) || PUBLISHED.starts_with(kind) {
                    rules(kind, "", schema, &mut found);
                }
            }
        }
        let expected: BTreeSet<String> = PUBLISHED.lines().map(|l| l.trim().to_owned()).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn the_rules_of_a_pod_are_found_through_inlined_types() {
        let spec = MergeRules::of_kind("v1", "Pod").field("spec");
        let ports = spec.field("ephemeralContainers").entry().field("ports");
        let keys = vec![("containerPort", None), ("protocol", Some(json!("TCP")))];
        assert_eq!(ports.list_type(), Some(ListMergeType::Keyed(keys)));
        assert_eq!(ports.merge_key(), Some("containerPort"));
        assert_eq!(spec.field("tolerations").list_type(), None);
        assert!(spec.field("nodeSelector").is_atomic_map());
        assert!(spec.field("imagePullSecrets").entry().is_atomic_map());
        assert!(!spec.field("securityContext").is_atomic_map());

        let mut volumes = json!({"type": "array", "items": {"type": "object"}});
        spec.field("volumes").publish(&mut volumes);
        assert_eq!(volumes["x-kubernetes-patch-strategy"], "merge,retainKeys");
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
        let documents = openapi::documents(&registry, &[]);
        assert!(
            !String::from_utf8_lossy(&documents[0].text)
                .contains("x-kubernetes-patch-merge-key\":\"port")
        );
    }
}
