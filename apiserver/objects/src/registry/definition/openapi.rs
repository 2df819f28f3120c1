//! Validates a CRD's schema beyond the structural rules (`apiextensions/validation/validation.go`,
//! `ValidateCustomResourceDefinitionOpenAPISchema`).

use serde_json::Value;
use stoa_cel::flag;

use crate::status::StatusCause;

/// OpenAPI and JSON Schema keywords that CRDs do not support.
const UNSUPPORTED: [&str; 6] = [
    "id",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
];

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// Restrictions that a schema node inherits from its ancestors.
#[derive(Clone, Copy, Default)]
pub(super) struct InheritedRestrictions {
    /// Why defaults are forbidden here, if they are.
    no_defaults: Option<&'static str>,
    /// True if the node is inside an object's metadata.
    metadata: bool,
}

/// Validates a node and its descendants. Nodes that are not objects are reported by `structural`.
pub(super) fn check(
    schema: &Value,
    field: &str,
    root: bool,
    inherited: InheritedRestrictions,
    causes: &mut Vec<StatusCause>,
) {
    check_keywords(schema, field, inherited, causes);
    if flag(schema, "uniqueItems") {
        const TEXT: &str =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        causes.push(StatusCause::forbidden(format!("{field}.uniqueItems"), TEXT));
    }
    check_additional_properties(schema, field, inherited, causes);
    check_properties(schema, field, root, inherited, causes);
    for word in ["allOf", "oneOf", "anyOf"] {
        let list = schema
            .get(word)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        for (n, branch) in list.enumerate() {
            check(
                branch,
                &format!("{field}.{word}[{n}]"),
                false,
                inherited,
                causes,
            );
        }
    }
    for word in ["not", "items"] {
        if let Some(inner) = schema.get(word).filter(|inner| inner.is_object()) {
            check(inner, &format!("{field}.{word}"), false, inherited, causes);
        }
    }
    let preserve = "x-kubernetes-preserve-unknown-fields";
    if schema.get(preserve) == Some(&Value::Bool(false)) {
        let field_path = format!("{field}.{preserve}");
        causes.push(StatusCause::invalid(
            field_path,
            &false.into(),
            "must be true or undefined",
        ));
    }
    super::lists::check(schema, field, causes);
    check_rules(schema, field, causes);
}

fn string_keyword<'s>(schema: &'s Value, name: &str) -> &'s str {
    schema.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn check_keywords(
    schema: &Value,
    field: &str,
    inherited: InheritedRestrictions,
    causes: &mut Vec<StatusCause>,
) {
    let kind = string_keyword(schema, "type");
    if !kind.is_empty() && !TYPES.contains(&kind) {
        causes.push(super::unsupported_value(
            format!("{field}.type"),
            kind,
            &TYPES,
        ));
    }
    if let Some(reason) = inherited.no_defaults
        && schema.get("default").is_some()
    {
        let text = format!("must not be set {reason}");
        causes.push(StatusCause::forbidden(format!("{field}.default"), &text));
    }
    for word in UNSUPPORTED {
        if schema.get(word).is_some_and(|value| !value.is_null()) {
            let text = format!("{word} is not supported");
            causes.push(StatusCause::forbidden(format!("{field}.{word}"), &text));
        }
    }
    if kind == "null" {
        const TEXT: &str = "type cannot be set to null, use nullable as an alternative";
        causes.push(StatusCause::forbidden(format!("{field}.type"), TEXT));
    }
    if schema.get("items").is_some_and(Value::is_array) {
        const TEXT: &str = "items must be a schema object and not an array";
        causes.push(StatusCause::forbidden(format!("{field}.items"), TEXT));
    }
    if inherited.metadata && flag(schema, "x-kubernetes-embedded-resource") {
        let field_path = format!("{field}.x-kubernetes-embedded-resource");
        causes.push(StatusCause::forbidden(
            field_path,
            "must not be used inside of resource meta",
        ));
    }
}

fn check_additional_properties(
    schema: &Value,
    field: &str,
    inherited: InheritedRestrictions,
    causes: &mut Vec<StatusCause>,
) {
    let Some(rest) = schema
        .get("additionalProperties")
        .filter(|rest| !rest.is_null())
    else {
        return;
    };
    let field_path = format!("{field}.additionalProperties");
    let fields = schema.get("properties").and_then(Value::as_object);
    if fields.is_some_and(|fields| !fields.is_empty()) && *rest != Value::Bool(true) {
        const TEXT: &str = "additionalProperties and properties are mutual exclusive";
        causes.push(StatusCause::forbidden(&field_path, TEXT));
    }
    if rest.is_object() {
        let inside = "inside additionalProperties applying to object metadata";
        let no_defaults = inherited
            .no_defaults
            .or(inherited.metadata.then_some(inside));
        check(
            rest,
            &field_path,
            false,
            InheritedRestrictions {
                no_defaults,
                ..inherited
            },
            causes,
        );
    }
}

fn check_properties(
    schema: &Value,
    field: &str,
    root: bool,
    inherited: InheritedRestrictions,
    causes: &mut Vec<StatusCause>,
) {
    let object = root || flag(schema, "x-kubernetes-embedded-resource");
    let fields = schema.get("properties").and_then(Value::as_object);
    for (name, inner) in fields.into_iter().flatten() {
        let top = match name.as_str() {
            "metadata" => "in top-level metadata",
            "kind" => "in top-level kind",
            "apiVersion" => "in top-level apiVersion",
            _ => "",
        };
        let mut here = inherited;
        if object && !top.is_empty() {
            here.metadata = true;
            here.no_defaults = here.no_defaults.or(root.then_some(top));
        }
        check(
            inner,
            &format!("{field}.properties[{name}]"),
            false,
            here,
            causes,
        );
    }
}

/// Validates the fields of CEL rules. The rules are compiled only if the rest of the schema is
/// valid.
fn check_rules(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    let all = schema
        .get("x-kubernetes-validations")
        .and_then(Value::as_array);
    for (n, entry) in all.into_iter().flatten().enumerate() {
        let at = |part: &str| format!("{field}.x-kubernetes-validations[{n}].{part}");
        let rule = string_keyword(entry, "rule").trim();
        let message = string_keyword(entry, "message");
        let broken = |text: &str| text.contains(['\n', '\r']);
        let shown = || message.into();
        if rule.is_empty() {
            causes.push(StatusCause::required(at("rule"), "rule is not specified"));
        } else if !message.is_empty() && message.trim().is_empty() {
            causes.push(StatusCause::invalid(
                at("message"),
                &shown(),
                "must be non-empty if specified",
            ));
        } else if broken(message.trim()) {
            causes.push(StatusCause::invalid(
                at("message"),
                &shown(),
                "must not contain line breaks",
            ));
        } else if broken(rule) && message.is_empty() {
            const TEXT: &str = "message must be specified if rule contains line breaks";
            causes.push(StatusCause::required(at("message"), TEXT));
        }
        let expression = string_keyword(entry, "messageExpression");
        if !expression.is_empty() && expression.trim().is_empty() {
            const TEXT: &str = "messageExpression must be non-empty if specified";
            causes.push(StatusCause::required(at("messageExpression"), TEXT));
        }
        check_reason_and_path(schema, entry, &at, causes);
    }
}

fn check_reason_and_path(
    schema: &Value,
    entry: &Value,
    at: &dyn Fn(&str) -> String,
    causes: &mut Vec<StatusCause>,
) {
    const REASONS: [&str; 4] = [
        "FieldValueDuplicate",
        "FieldValueForbidden",
        "FieldValueInvalid",
        "FieldValueRequired",
    ];
    if let Some(reason) = entry.get("reason").and_then(Value::as_str)
        && !REASONS.contains(&reason)
    {
        causes.push(super::unsupported_value(at("reason"), reason, &REASONS));
    }
    let path = string_keyword(entry, "fieldPath");
    if path.is_empty() {
        return;
    }
    let problem = if path.trim().is_empty() {
        "must be non-empty if specified"
    } else if path.contains(['\n', '\r']) {
        "must not contain line breaks"
    } else if super::path::resolve(schema, path, true).is_err() {
        "must be a valid path"
    } else {
        return;
    };
    causes.push(StatusCause::invalid(at("fieldPath"), &path.into(), problem));
}
