//! Checks `allOf`, `anyOf`, `oneOf` and `not` in a structural schema: they may only restrict fields
//! that are declared outside of them.

use serde_json::{Value, json};
use stoa_cel::validate_schema_pattern;

use crate::status::StatusCause;

/// Keywords that are forbidden inside a branch, each with its error message.
const FORBIDDEN: [(&str, &str); 12] = [
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    (
        "x-kubernetes-preserve-unknown-fields",
        "must be false to be structural",
    ),
    (
        "x-kubernetes-embedded-resource",
        "must be false to be structural",
    ),
    (
        "x-kubernetes-int-or-string",
        "must be false to be structural",
    ),
    (
        "x-kubernetes-list-map-keys",
        "must be empty to be structural",
    ),
    (
        "x-kubernetes-list-type",
        "must be undefined to be structural",
    ),
    (
        "x-kubernetes-map-type",
        "must be undefined to be structural",
    ),
];

/// Returns the branches of a node, each with its field path.
fn branches<'s>(schema: &'s Value, field: &str) -> Vec<(String, &'s Value)> {
    let mut found = Vec::new();
    for word in ["anyOf", "allOf", "oneOf"] {
        let list = schema
            .get(word)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        found.extend(
            list.enumerate()
                .map(|(n, branch)| (format!("{field}.{word}[{n}]"), branch)),
        );
    }
    found.extend(
        schema
            .get("not")
            .map(|branch| (format!("{field}.not"), branch)),
    );
    found
}

/// Returns true if the branch is the `allOf` form of `int-or-string`.
fn is_int_or_string(branch: &Value, field: &str) -> bool {
    let types = json!([{"type": "integer"}, {"type": "string"}]);
    field.ends_with(".allOf[0]") && branch.get("anyOf") == Some(&types)
}

/// Validates the `allOf`, `anyOf`, `oneOf`, `not` and `pattern` of a node.
pub(super) fn check(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    let types = json!([{"type": "integer"}, {"type": "string"}]);
    let spelled = schema.get("anyOf") == Some(&types);
    for (field_path, branch) in branches(schema, field) {
        if spelled && field_path.starts_with(&format!("{field}.anyOf[")) {
            continue;
        }
        if is_int_or_string(branch, &field_path) {
            let mut rest = branch.clone();
            rest.as_object_mut().and_then(|map| map.remove("anyOf"));
            check_branch(&rest, &field_path, causes);
        } else {
            check_branch(branch, &field_path, causes);
        }
    }
    if let Some(pattern) = schema.get("pattern").and_then(Value::as_str)
        && let Err(error) = validate_schema_pattern(pattern)
    {
        let text = format!("must be a valid regular expression, but isn't: {error}");
        causes.push(StatusCause::invalid(
            format!("{field}.pattern"),
            &pattern.into(),
            &text,
        ));
    }
}

fn is_set(branch: &Value, word: &str) -> bool {
    match branch.get(word) {
        None | Some(Value::Null | Value::Bool(false)) => {
            word == "default" && branch.get(word) == Some(&Value::Bool(false))
        }
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Array(list)) => !list.is_empty(),
        Some(Value::Bool(true) | Value::Number(_) | Value::Object(_)) => true,
    }
}

fn check_branch(branch: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    for (word, text) in FORBIDDEN {
        if is_set(branch, word) {
            causes.push(StatusCause::forbidden(format!("{field}.{word}"), text));
        }
    }
    if is_set(branch, "x-kubernetes-validations") {
        let field_path = format!("{field}.x-kubernetes-validations");
        causes.push(StatusCause::forbidden(
            field_path,
            "must be empty to be structural",
        ));
    }
    check(branch, field, causes);
    if let Some(items) = branch.get("items").filter(|items| items.is_object()) {
        check_branch(items, &format!("{field}.items"), causes);
    }
    let properties = branch.get("properties").and_then(Value::as_object);
    for (name, inner) in properties.into_iter().flatten() {
        let field_path = format!("{field}.properties[{name}]");
        if name == "metadata" {
            causes.push(StatusCause::forbidden(
                &field_path,
                "must not be specified in a nested context",
            ));
        }
        check_branch(inner, &field_path, causes);
    }
}

/// Checks that fields in a branch are also declared outside of it.
pub(super) fn check_completeness(
    value: &Value,
    schema: &Value,
    field: &str,
    field_path: &str,
    causes: &mut Vec<StatusCause>,
) {
    for (field_path, branch) in branches(value, field_path) {
        check_declared(branch, schema, field, &field_path, causes);
    }
    if !std::ptr::eq(value, schema) {
        return;
    }
    let properties = schema.get("properties").and_then(Value::as_object);
    for (name, inner) in properties.into_iter().flatten() {
        let child = format!("{field}.properties[{name}]");
        check_completeness(inner, inner, &child, &child, causes);
    }
}

fn check_declared(
    branch: &Value,
    schema: &Value,
    field: &str,
    field_path: &str,
    causes: &mut Vec<StatusCause>,
) {
    for (field_path, inner) in branches(branch, field_path) {
        check_declared(inner, schema, field, &field_path, causes);
    }
    let missing = |child: &str, field_path: &str| {
        StatusCause::required(
            child.to_owned(),
            &format!("because it is defined in {field_path}"),
        )
    };
    if let Some(items) = branch.get("items").filter(|items| items.is_object()) {
        let child = format!("{field}.items");
        let field_path = format!("{field_path}.items");
        match schema.get("items") {
            Some(schema) => check_declared(items, schema, &child, &field_path, causes),
            None => causes.push(missing(&child, &field_path)),
        }
    }
    let properties = branch.get("properties").and_then(Value::as_object);
    for (name, inner) in properties.into_iter().flatten() {
        let child = format!("{field}.properties[{name}]");
        let field_path = format!("{field_path}.properties[{name}]");
        match schema.get("properties").and_then(|all| all.get(name)) {
            Some(schema) => check_declared(inner, schema, &child, &field_path, causes),
            None => causes.push(missing(&child, &field_path)),
        }
    }
}
