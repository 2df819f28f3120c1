//! Reports and prunes fields that are unknown to a schema.

use serde_json::{Map, Value};

use super::{ERRORS_MAX, LazyFieldPath, is_true};

/// Fields of `metadata`, which no structural schema describes.
const METADATA: [&str; 15] = [
    "annotations",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "labels",
    "managedFields",
    "name",
    "namespace",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// Returns the paths of the first [`ERRORS_MAX`] unknown fields.
#[must_use]
pub fn unknown_fields(schema: &Value, object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect_unknown(
        &PruneScope::root(schema),
        object,
        LazyFieldPath::Root(""),
        &mut found,
    );
    found
}

/// Removes unknown fields and returns their paths.
pub fn prune(schema: &Value, object: &mut Value) -> Vec<String> {
    let found = unknown_fields(schema, object);
    if !found.is_empty() {
        drop_unknown(&PruneScope::root(schema), object);
    }
    found
}

/// Removes unknown fields. Cheaper than [`prune`], because it builds no paths.
pub fn strip(schema: &Value, object: &mut Value) {
    drop_unknown(&PruneScope::root(schema), object);
}

/// The schema that applies to the current node.
enum PruneScope<'a> {
    /// A schema. `object` is true for the root and for embedded resources.
    Schema { schema: &'a Value, object: bool },
    /// The metadata of an object.
    Metadata,
    /// Everything below is preserved.
    Preserved,
}

impl<'a> PruneScope<'a> {
    fn root(schema: &'a Value) -> Self {
        Self::Schema {
            schema,
            object: true,
        }
    }

    fn from_schema(schema: &'a Value) -> Self {
        Self::Schema {
            schema,
            object: is_true(schema, "x-kubernetes-embedded-resource"),
        }
    }

    /// Returns the scope of a field, or `None` if the field is unknown.
    fn field(&self, name: &str) -> Option<Self> {
        match self {
            Self::Schema { schema, object } => {
                if *object && name == "metadata" {
                    return Some(Self::Metadata);
                }
                if *object && matches!(name, "apiVersion" | "kind") {
                    return Some(Self::Preserved);
                }
                declared_scope(schema, name)
            }
            Self::Metadata => METADATA.contains(&name).then_some(Self::Preserved),
            Self::Preserved => Some(Self::Preserved),
        }
    }

    fn item(&self) -> Self {
        match self {
            Self::Schema { schema, .. } => schema
                .get("items")
                .map_or(Self::Preserved, Self::from_schema),
            Self::Metadata | Self::Preserved => Self::Preserved,
        }
    }

    fn is_preserved(&self) -> bool {
        matches!(self, Self::Preserved)
    }
}

fn declared_scope<'a>(schema: &'a Value, name: &str) -> Option<PruneScope<'a>> {
    if let Some(property) = schema.get("properties").and_then(|all| all.get(name)) {
        return Some(PruneScope::from_schema(property));
    }
    match schema.get("additionalProperties") {
        Some(Value::Bool(true)) => Some(PruneScope::Preserved),
        Some(inner @ Value::Object(_)) => Some(PruneScope::from_schema(inner)),
        Some(
            Value::Null
            | Value::Bool(false)
            | Value::Number(_)
            | Value::String(_)
            | Value::Array(_),
        )
        | None => {
            is_true(schema, "x-kubernetes-preserve-unknown-fields").then_some(PruneScope::Preserved)
        }
    }
}

fn collect_unknown(
    scope: &PruneScope<'_>,
    value: &Value,
    path: LazyFieldPath<'_>,
    found: &mut Vec<String>,
) {
    if scope.is_preserved() {
        return;
    }
    if let Value::Object(fields) = value {
        for (name, inner) in fields {
            let path = LazyFieldPath::Field(&path, name);
            match scope.field(name) {
                Some(known) => collect_unknown(&known, inner, path, found),
                None if found.len() < ERRORS_MAX => found.push(path.into()),
                None => return,
            }
        }
    }
    if let Value::Array(items) = value {
        for (index, inner) in items.iter().enumerate() {
            collect_unknown(
                &scope.item(),
                inner,
                LazyFieldPath::Element(&path, index),
                found,
            );
        }
    }
}

fn drop_unknown(scope: &PruneScope<'_>, value: &mut Value) {
    if scope.is_preserved() {
        return;
    }
    if let Value::Object(fields) = value {
        retain_known(scope, fields);
    }
    if let Value::Array(items) = value {
        items
            .iter_mut()
            .for_each(|item| drop_unknown(&scope.item(), item));
    }
}

fn retain_known(scope: &PruneScope<'_>, fields: &mut Map<String, Value>) {
    fields.retain(|name, inner| {
        let known = scope.field(name);
        if let Some(known) = &known {
            drop_unknown(known, inner);
        }
        known.is_some()
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unknown_fields_are_named_and_pruned() {
        let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {
            "n": {"type": "integer"},
            "env": {"type": "object", "additionalProperties": {"type": "string"}},
            "list": {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                     "properties": {"shut": {"type": "object"}}},
            "pod": {"type": "object", "x-kubernetes-embedded-resource": true}
        }}}});
        let mut object = json!({
            "apiVersion": "v1", "kind": "X", "metadata": {"name": "a", "labels": {"x": "y"}, "nmae": 1},
            "spec": {"n": 1, "m": 2, "env": {"A": "b"}, "list": [{"a": "x"}, {"a": "y", "b": 1}],
                     "open": {"any": {"field": 1}, "shut": {"no": 1}},
                     "pod": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {}}},
            "extra": {}
        });
        let unknown = [
            "extra",
            "metadata.nmae",
            "spec.list[1].b",
            "spec.m",
            "spec.open.shut.no",
            "spec.pod.spec",
        ];
        assert_eq!(unknown_fields(&schema, &object), unknown);
        assert_eq!(prune(&schema, &mut object), unknown);
        assert!(unknown_fields(&schema, &object).is_empty());
        assert_eq!(
            object["spec"]["open"],
            json!({"any": {"field": 1}, "shut": {}})
        );
        assert_eq!(object["spec"]["list"], json!([{"a": "x"}, {"a": "y"}]));
        assert_eq!(
            object["metadata"],
            json!({"name": "a", "labels": {"x": "y"}})
        );
    }
}
