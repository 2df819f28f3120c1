//! Checks that a schema is structural, which pruning and defaulting need
//! (`apiextensions-apiserver/pkg/apiserver/schema/validation.go`).

mod logic;

use serde_json::Value;
use stoa_cel::flag;

use crate::status::StatusCause;

/// Maximum nesting depth of a schema.
const DEPTH_MAX: usize = 64;

/// The position of a node in a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaLevel {
    Root,
    Item,
    Field,
}

/// Appends every violation to `causes`, sorted by field and message.
pub(crate) fn check(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    let mut found = Vec::new();
    check_node(schema, field, SchemaLevel::Root, 0, &mut found);
    if found.is_empty() {
        logic::check_completeness(schema, schema, field, field, &mut found);
    }
    found.sort_by(|a, b| (&a.field, &a.message).cmp(&(&b.field, &b.message)));
    causes.extend(found);
}

fn string_keyword<'s>(schema: &'s Value, name: &str) -> &'s str {
    schema.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn check_node(
    schema: &Value,
    field: &str,
    level: SchemaLevel,
    depth: usize,
    causes: &mut Vec<StatusCause>,
) {
    if depth > DEPTH_MAX {
        let text = format!("nested more than {DEPTH_MAX} levels deep");
        causes.push(StatusCause::invalid_because(field, text));
        return;
    }
    if !schema.is_object() {
        causes.push(StatusCause::invalid_because(field, "must be an object"));
        return;
    }
    if string_keyword(schema, "type") == "array" && schema.get("items").is_none() {
        causes.push(StatusCause::required(
            format!("{field}.items"),
            "must be specified",
        ));
    }
    check_children(schema, field, level, depth, causes);
    check_extensions(schema, field, causes);
    logic::check(schema, field, causes);
    check_type(schema, field, level, causes);
    check_metadata(schema, field, level, causes);
}

fn check_children(
    schema: &Value,
    field: &str,
    level: SchemaLevel,
    depth: usize,
    causes: &mut Vec<StatusCause>,
) {
    if let Some(child) = schema.get("items").filter(|child| !child.is_array()) {
        check_node(
            child,
            &format!("{field}.items"),
            SchemaLevel::Item,
            depth + 1,
            causes,
        );
    }
    let properties = schema.get("properties").and_then(Value::as_object);
    for (name, child) in properties.into_iter().flatten() {
        let field_path = format!("{field}.properties[{name}]");
        check_node(child, &field_path, SchemaLevel::Field, depth + 1, causes);
    }
    let Some(rest) = schema
        .get("additionalProperties")
        .filter(|rest| !rest.is_null())
    else {
        return;
    };
    let field_path = format!("{field}.additionalProperties");
    if level == SchemaLevel::Root {
        causes.push(StatusCause::forbidden(
            &field_path,
            "must not be used at the root",
        ));
    }
    if rest.is_object() {
        check_node(rest, &field_path, SchemaLevel::Field, depth + 1, causes);
    }
}

fn check_extensions(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    if !flag(schema, "x-kubernetes-int-or-string") {
        return;
    }
    for word in [
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-embedded-resource",
    ] {
        if flag(schema, word) {
            const TEXT: &str = "must be false if x-kubernetes-int-or-string is true";
            causes.push(StatusCause::invalid(
                format!("{field}.{word}"),
                &true.into(),
                TEXT,
            ));
        }
    }
}

fn check_type(schema: &Value, field: &str, level: SchemaLevel, causes: &mut Vec<StatusCause>) {
    let kind = string_keyword(schema, "type");
    let field_path = format!("{field}.type");
    let embedded = flag(schema, "x-kubernetes-embedded-resource");
    let open = flag(schema, "x-kubernetes-int-or-string")
        || flag(schema, "x-kubernetes-preserve-unknown-fields");
    if embedded && kind != "object" {
        const TEXT: &str = "must be object if x-kubernetes-embedded-resource is true";
        causes.push(match kind {
            "" => StatusCause::required(&field_path, TEXT),
            other => StatusCause::invalid(&field_path, &other.into(), TEXT),
        });
    } else if kind.is_empty() && !open {
        let text = match level {
            SchemaLevel::Root => "must not be empty at the root",
            SchemaLevel::Item => "must not be empty for specified array items",
            SchemaLevel::Field => "must not be empty for specified object fields",
        };
        causes.push(StatusCause::required(&field_path, text));
    }
    if embedded && schema.get("additionalProperties").is_some() {
        let field_path = format!("{field}.additionalProperties");
        let text = "must not be used if x-kubernetes-embedded-resource is set";
        causes.push(StatusCause::forbidden(field_path, text));
    }
    if level == SchemaLevel::Root && !matches!(kind, "" | "object") {
        causes.push(StatusCause::invalid(
            &field_path,
            &kind.into(),
            "must be object at the root",
        ));
    }
    let bare = schema
        .get("properties")
        .and_then(Value::as_object)
        .is_none_or(|all| all.is_empty());
    if embedded && bare && !flag(schema, "x-kubernetes-preserve-unknown-fields") {
        const TEXT: &str = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        causes.push(StatusCause::required(format!("{field}.properties"), TEXT));
    }
}

/// Validates the schema of `metadata`, which may restrict only `name` and `generateName`.
fn check_metadata(schema: &Value, field: &str, level: SchemaLevel, causes: &mut Vec<StatusCause>) {
    if level != SchemaLevel::Root && !flag(schema, "x-kubernetes-embedded-resource") {
        return;
    }

    let property = |name: &str| schema.get("properties").and_then(|all| all.get(name));
    for name in ["kind", "apiVersion"] {
        if let Some(kind) = property(name)
            .map(|own| string_keyword(own, "type"))
            .filter(|kind| *kind != "string")
        {
            let field_path = format!("{field}.properties[{name}].type");
            causes.push(StatusCause::invalid(
                field_path,
                &kind.into(),
                "must be string",
            ));
        }
    }
    let Some(own) = property("metadata") else {
        return;
    };
    let field_path = format!("{field}.properties[metadata]");
    if string_keyword(own, "type") != "object" {
        let kind = string_keyword(own, "type").into();
        causes.push(StatusCause::invalid(
            format!("{field_path}.type"),
            &kind,
            "must be object",
        ));
    }
    if level == SchemaLevel::Root && !restricts_only_names(own) {
        const TEXT: &str = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        causes.push(StatusCause::forbidden(field_path, TEXT));
    }
}

fn restricts_only_names(metadata: &Value) -> bool {
    let words = metadata.as_object().into_iter().flatten();
    let mut other =
        words.filter(|(word, _)| !matches!(word.as_str(), "type" | "default" | "properties"));
    let names = metadata
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let mut names = names.map(|(name, _)| name.as_str());
    other.next().is_none() && names.all(|name| matches!(name, "name" | "generateName"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules() {
        for (schema, text) in [
            (json!({"type": "object"}), ""),
            (
                json!({"type": "string"}),
                "s.type: Invalid value: \"string\": must be object at the root",
            ),
            (
                json!({}),
                "s.type: Required value: must not be empty at the root",
            ),
            (
                json!({"type": "object", "properties": {"a": {}}}),
                "s.properties[a].type: Required value: must not be empty for specified object fields",
            ),
            (
                json!({"type": "object", "properties": {"a": {"x-kubernetes-int-or-string": true,
                       "anyOf": [{"type": "integer"}, {"type": "string"}]}}}),
                "",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "array"}}}),
                "s.properties[a].items: Required value: must be specified",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "array", "items": {}}}}),
                "s.properties[a].items.type: Required value: must not be empty for specified array items",
            ),
            (
                json!({"type": "object", "anyOf": [{"type": "object"}]}),
                "s.anyOf[0].type: Forbidden: must be empty to be structural",
            ),
            (
                json!({"type": "object", "not": {"default": 1}}),
                "s.not.default: Forbidden: must be undefined to be structural",
            ),
            (
                json!({"type": "object", "oneOf": [{"required": ["a"], "properties": {"a": {"minimum": 1}}}]}),
                "s.properties[a]: Required value: because it is defined in s.oneOf[0].properties[a]",
            ),
            (
                json!({"type": "object", "additionalProperties": {"type": "string"}}),
                "s.additionalProperties: Forbidden: must not be used at the root",
            ),
            (
                json!({"type": "object", "properties": {"metadata": {"type": "object", "properties": {"labels": {"type": "object"}}}}}),
                "s.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
            ),
            (
                json!({"type": "object", "properties": {"metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 9}}}}}),
                "",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "string", "pattern": "("}}}),
                "s.properties[a].pattern: Invalid value: \"(\": must be a valid regular expression, but isn't:",
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "x-kubernetes-embedded-resource": true}}}),
                "s.properties[a].properties: Required value: must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields",
            ),
        ] {
            let mut causes = Vec::new();
            check(&schema, "s", &mut causes);
            let found: Vec<_> = causes.iter().map(StatusCause::to_line).collect();
            let found = found.join("\n");
            assert!(
                found.starts_with(text) && found.is_empty() == text.is_empty(),
                "{schema}\n{found}"
            );
        }
    }
}
