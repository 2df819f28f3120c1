//! Validates the defaults in a CRD's schema: each must be valid and must survive pruning
//! (`schema/defaulting/validation.go`).

use serde_json::Value;
use stoa_manifests::schema;

use crate::rules::ValidationRules;
use crate::status::StatusCause;

/// Validates the defaults of a node and its descendants. As in Kubernetes, `additionalProperties`
/// cannot have defaults.
pub(super) fn check(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    if let Some(default) = schema.get("default").filter(|default| !default.is_null()) {
        check_default(schema, default, &format!("{field}.default"), causes);
    }
    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        check(items, &format!("{field}.items"), causes);
    }
    let fields = schema.get("properties").and_then(Value::as_object);
    for (name, inner) in fields.into_iter().flatten() {
        check(inner, &format!("{field}.properties[{name}]"), causes);
    }
}

fn check_default(schema: &Value, default: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    if !undeclared_fields(schema, default).is_empty() {
        causes.push(StatusCause::invalid(
            field,
            default,
            "must not have unknown fields",
        ));
    }
    let before = causes.len();
    for error in schema::validate_at(schema, default, field) {
        causes.push(StatusCause {
            reason: error.reason.as_str(),
            message: error.message,
            field: error.path,
        });
    }
    if causes.len() == before
        && let Ok(Some(rules)) = ValidationRules::compile(schema, field)
    {
        causes.extend(rules.check_at(default, field));
    }
}

/// Returns the fields of a default that its schema does not declare. The default is wrapped in an
/// object, because `apiVersion`, `kind` and `metadata` are implicitly allowed only at the root.
fn undeclared_fields(schema: &Value, default: &Value) -> Vec<String> {
    let wrapped = serde_json::json!({"properties": {"d": schema}});
    schema::unknown_fields(&wrapped, &serde_json::json!({"d": default}))
}
