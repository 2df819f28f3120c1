//! Compiles an OpenAPI schema to a structured-merge-diff type.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{ElementType, ListKeyField, ListRelation, MergeList, MergeMap, MergeScalar, MergeType};
use crate::managed::lists::{ListMergeType, MergeRules};

/// The maximum depth that is compiled, as for structural schemas. Deeper values have a deduced
/// type.
const DEPTH_MAX: usize = 64;

/// The type of a whole object with these rules. Without a schema, only the metadata has a type.
#[must_use]
pub(crate) fn object(rules: MergeRules, schema: Option<&Value>) -> MergeType {
    let cursor = SchemaCursor { rules, depth: 0 };
    let mut type_ = schema.map_or_else(MergeType::deduced, |schema| cursor.compile(schema));
    let map = type_.map.get_or_insert_with(|| MergeMap {
        fields: BTreeMap::new(),
        undeclared: ElementType::Deduced,
        atomic: false,
    });
    add_common_fields(map);
    type_
}

/// Adds the fields that every object has.
fn add_common_fields(map: &mut MergeMap) {
    for field in ["apiVersion", "kind"] {
        map.fields
            .insert(field.into(), MergeType::scalar(MergeScalar::Text));
    }
    map.fields.insert("metadata".into(), metadata());
}

fn metadata() -> MergeType {
    const TEXTS: [&str; 8] = [
        "creationTimestamp",
        "deletionTimestamp",
        "generateName",
        "name",
        "namespace",
        "resourceVersion",
        "selfLink",
        "uid",
    ];
    let text = || MergeType::scalar(MergeScalar::Text);
    let number = || MergeType::scalar(MergeScalar::Number);
    let words = || MergeType::map(BTreeMap::new(), ElementType::Of(Box::new(text())), false);
    let mut fields: BTreeMap<String, MergeType> = TEXTS
        .into_iter()
        .map(|name| (name.to_owned(), text()))
        .collect();
    fields.insert("deletionGracePeriodSeconds".into(), number());
    fields.insert("generation".into(), number());
    fields.insert("labels".into(), words());
    fields.insert("annotations".into(), words());
    fields.insert(
        "finalizers".into(),
        MergeType::list(text(), ListRelation::Set),
    );
    fields.insert("ownerReferences".into(), owner_references());
    let entries = MergeType::list(MergeType::deduced(), ListRelation::Atomic);
    fields.insert("managedFields".into(), entries);
    MergeType::map(fields, ElementType::Forbidden, false)
}

fn owner_references() -> MergeType {
    let texts = ["apiVersion", "kind", "name", "uid"].map(|name| (name, MergeScalar::Text));
    let flags = ["blockOwnerDeletion", "controller"].map(|name| (name, MergeScalar::Boolean));
    let fields = texts.into_iter().chain(flags);
    let fields = fields.map(|(name, scalar)| (name.to_owned(), MergeType::scalar(scalar)));
    let uid = ListKeyField {
        name: "uid".into(),
        default: None,
    };
    let owner = MergeType::map(fields.collect(), ElementType::Forbidden, true);
    MergeType::list(owner, ListRelation::Keyed(vec![uid]))
}

/// A position in the schema of a kind.
struct SchemaCursor {
    rules: MergeRules,
    depth: usize,
}

impl SchemaCursor {
    const fn child(&self, rules: MergeRules) -> Self {
        Self {
            rules,
            depth: self.depth + 1,
        }
    }

    fn compile(&self, schema: &Value) -> MergeType {
        if self.depth > DEPTH_MAX || !schema.is_object() {
            return MergeType::deduced();
        }
        // Schema generators wrap a reference in a single-element `allOf`.
        if let Some([only]) = schema
            .get("allOf")
            .and_then(Value::as_array)
            .map(Vec::as_slice)
            && schema.get("type").is_none()
        {
            return self.compile(only);
        }
        if flag(schema, "x-kubernetes-int-or-string") {
            return MergeType::scalar(MergeScalar::Any);
        }
        match type_of(schema) {
            "object" => self.map(schema),
            "array" => self.list(schema),
            "string" => MergeType::scalar(MergeScalar::Text),
            "integer" | "number" => MergeType::scalar(MergeScalar::Number),
            "boolean" => MergeType::scalar(MergeScalar::Boolean),
            _ => MergeType::deduced(),
        }
    }

    fn map(&self, schema: &Value) -> MergeType {
        let declared = schema.get("properties").and_then(Value::as_object);
        let mut fields: BTreeMap<String, MergeType> = declared
            .into_iter()
            .flatten()
            .map(|(name, schema)| {
                (
                    name.clone(),
                    self.child(self.rules.field(name)).compile(schema),
                )
            })
            .collect();
        if flag(schema, "x-kubernetes-embedded-resource") {
            fields.insert("metadata".into(), metadata());
        }
        let keeps_unknown = flag(schema, "x-kubernetes-preserve-unknown-fields");
        let rest = match schema.get("additionalProperties") {
            Some(rest @ Value::Object(_)) => {
                ElementType::Of(Box::new(self.child(self.rules.entry()).compile(rest)))
            }
            Some(Value::Bool(true)) => ElementType::Deduced,
            Some(_) | None if keeps_unknown || declared.is_none() => ElementType::Deduced,
            Some(_) | None => ElementType::Forbidden,
        };
        let is_marked_atomic = schema.get("x-kubernetes-map-type") == Some(&Value::from("atomic"));
        let atomic = is_marked_atomic || self.rules.is_atomic_map();
        MergeType::map(fields, rest, atomic)
    }

    fn list(&self, schema: &Value) -> MergeType {
        let items = schema.get("items");
        let item = items.map_or_else(MergeType::deduced, |items| {
            self.child(self.rules.entry()).compile(items)
        });
        let relation = self.relation(schema, &item);
        MergeType {
            list: Some(MergeList {
                items: ElementType::Of(Box::new(item)),
                relation,
            }),
            ..MergeType::default()
        }
    }

    fn relation(&self, schema: &Value, item: &MergeType) -> ListRelation {
        match schema.get("x-kubernetes-list-type").and_then(Value::as_str) {
            Some("set") => ListRelation::Set,
            Some("map") => {
                let keys = schema
                    .get("x-kubernetes-list-map-keys")
                    .and_then(Value::as_array);
                let default = |name: &str| {
                    let field = schema.get("items")?.get("properties")?.get(name)?;
                    field.get("default").cloned()
                };
                let names = keys.into_iter().flatten().filter_map(Value::as_str);
                let keys = names.map(|name| ListKeyField {
                    name: name.to_owned(),
                    default: default(name),
                });
                keyed(keys.collect(), item)
            }
            Some(_) => ListRelation::Atomic,
            None => match self.rules.list_type() {
                Some(ListMergeType::Set) => ListRelation::Set,
                Some(ListMergeType::Keyed(keys)) => {
                    let keys = keys.into_iter().map(|(name, default)| ListKeyField {
                        name: name.to_owned(),
                        default,
                    });
                    keyed(keys.collect(), item)
                }
                None => ListRelation::Atomic,
            },
        }
    }
}

/// Builds the relation of a keyed list. The list is atomic if it has no keys or its entries are not
/// maps.
fn keyed(keys: Vec<ListKeyField>, item: &MergeType) -> ListRelation {
    if keys.is_empty() || item.map.is_none() {
        ListRelation::Atomic
    } else {
        ListRelation::Keyed(keys)
    }
}

fn flag(schema: &Value, name: &str) -> bool {
    schema.get(name) == Some(&Value::Bool(true))
}

/// The type, or the first that is not `null`.
fn type_of(schema: &Value) -> &str {
    match schema.get("type") {
        Some(Value::String(name)) => name,
        Some(Value::Array(names)) => {
            let mut names = names.iter().filter_map(Value::as_str);
            names.find(|name| *name != "null").unwrap_or_default()
        }
        Some(_) | None => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::builtin;
    use serde_json::json;

    fn compile(schema: &Value) -> MergeType {
        object(MergeRules::default(), Some(schema))
            .map
            .unwrap()
            .fields["spec"]
            .clone()
    }

    fn key(name: &str, default: Option<Value>) -> ListKeyField {
        ListKeyField {
            name: name.into(),
            default,
        }
    }

    #[test]
    fn schemas() {
        let deduced = MergeType::deduced();
        let text = MergeType::scalar(MergeScalar::Text);
        for (spec, expected) in [
            (json!({"type": "string"}), text.clone()),
            (
                json!({"type": ["null", "integer"]}),
                MergeType::scalar(MergeScalar::Number),
            ),
            (
                json!({"x-kubernetes-int-or-string": true}),
                MergeType::scalar(MergeScalar::Any),
            ),
            (
                json!({"x-kubernetes-preserve-unknown-fields": true}),
                deduced.clone(),
            ),
            (json!({}), deduced.clone()),
            (json!(true), deduced.clone()),
            (
                json!({"type": "array", "items": {"type": "string"}}),
                MergeType::list(text.clone(), ListRelation::Atomic),
            ),
            (
                json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}),
                MergeType::list(text.clone(), ListRelation::Set),
            ),
            // No map can have this key.
            (
                json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"],
                       "items": {"type": "string"}}),
                MergeType::list(text.clone(), ListRelation::Atomic),
            ),
            (
                json!({"type": "object", "x-kubernetes-map-type": "atomic",
                       "additionalProperties": {"type": "string"}}),
                MergeType::map(
                    BTreeMap::new(),
                    ElementType::Of(Box::new(text.clone())),
                    true,
                ),
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "string"}}}),
                MergeType::map(
                    BTreeMap::from([("a".into(), text.clone())]),
                    ElementType::Forbidden,
                    false,
                ),
            ),
        ] {
            let schema = json!({"type": "object", "properties": {"spec": spec}});
            assert_eq!(compile(&schema), expected, "{spec}");
        }
    }

    #[test]
    fn keys_have_defaults() {
        let schema = json!({"type": "object", "properties": {"spec": {
            "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"],
            "items": {"type": "object", "properties": {
                "port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}}},
        }}});
        let list = compile(&schema).list.unwrap();
        let keys = vec![key("port", None), key("protocol", Some(json!("TCP")))];
        assert_eq!(list.relation, ListRelation::Keyed(keys));
    }

    #[test]
    fn built_in_kinds_have_their_lists() {
        let of = |kind: &str| {
            let resource = builtin::descriptors()
                .iter()
                .find(|d| d.kind == kind)
                .unwrap();
            resource.merge_type().map.clone().unwrap()
        };
        let accounts = of("ServiceAccount");
        let secrets = accounts.fields["secrets"].list.as_ref().unwrap();
        assert_eq!(
            secrets.relation,
            ListRelation::Keyed(vec![key("name", None)])
        );
        assert!(secrets.item().map.as_ref().unwrap().atomic);
        let namespaces = of("Namespace");
        let status = namespaces.fields["status"].map.as_ref().unwrap();
        let conditions = status.fields["conditions"].list.as_ref().unwrap();
        assert_eq!(
            conditions.relation,
            ListRelation::Keyed(vec![key("type", None)])
        );
        assert!(!of("ConfigMap").fields["data"].map.as_ref().unwrap().atomic);
        assert!(
            of("Event").fields["involvedObject"]
                .map
                .as_ref()
                .unwrap()
                .atomic
        );
        let finalizers = accounts
            .field("metadata")
            .map
            .as_ref()
            .unwrap()
            .field("finalizers");
        assert_eq!(
            finalizers.list.as_ref().unwrap().relation,
            ListRelation::Set
        );
    }
}
