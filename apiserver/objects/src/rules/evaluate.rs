//! Evaluates the CEL rules of a schema on an object (`apiextensions-apiserver`,
//! `schema/cel/validation.go`). Transition rules run where old and new values can be correlated. A
//! rule that fails on an unchanged value is ignored (ratcheting).

use serde_json::Value as Json;
use stoa_cel::{
    CelProgram, CostBudget, EvaluationError, Value, ValueShape, VariableResolver, flag,
    map_value_schema,
};

use super::compile::{RuleNode, ValidationRule};
use crate::status::StatusCause;

/// Maximum length in bytes of a message that a `messageExpression` produces.
const MESSAGE_BYTES_MAX: usize = 5 << 10;

/// A value under validation, with its schema and old value.
#[derive(Clone, Copy)]
pub(super) struct RuleSubject<'a> {
    pub(super) schema: &'a Json,
    pub(super) root: bool,
    pub(super) value: &'a Json,
    /// The old value, if it can be correlated.
    pub(super) old: Option<&'a Json>,
    /// The new and old value of the nearest ancestor that can be correlated.
    pub(super) nearest_correlated: Option<(&'a Json, &'a Json)>,
}

/// Validates a value and its descendants. Returns false once the cost budget is exhausted.
pub(super) fn evaluate(
    node: &RuleNode,
    subject: RuleSubject<'_>,
    path: &str,
    budget: &mut CostBudget,
    causes: &mut Vec<StatusCause>,
) -> bool {
    if subject.value.is_null() {
        return true;
    }
    for rule in &node.rules {
        if !evaluate_rule(rule, subject, path, budget, causes) {
            return false;
        }
    }
    match subject.value {
        Json::Array(items) => node.items.as_ref().is_none_or(|node| {
            let mut items = items.iter().enumerate();
            items.all(|(n, item)| {
                let child = item_subject(subject, item);
                evaluate(node, child, &format!("{path}[{n}]"), budget, causes)
            })
        }),
        Json::Object(fields) => fields.iter().all(|(name, value)| {
            let child = field_subject(subject, name, value);
            match (
                node.properties.get(name),
                &node.additional_properties,
                child,
            ) {
                (Some(node), _, Some(child)) => {
                    evaluate(node, child, &child_path(path, name), budget, causes)
                }
                (None, Some(node), Some(child)) => {
                    evaluate(node, child, &format!("{path}[{name}]"), budget, causes)
                }
                _ => true,
            }
        }),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => true,
    }
}

fn child_path(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

fn child_subject<'a>(
    subject: RuleSubject<'a>,
    schema: &'a Json,
    value: &'a Json,
    old: Option<&'a Json>,
) -> RuleSubject<'a> {
    RuleSubject {
        schema,
        root: flag(schema, "x-kubernetes-embedded-resource"),
        value,
        old,
        nearest_correlated: old.map(|old| (value, old)).or(subject.nearest_correlated),
    }
}

fn field_subject<'a>(
    subject: RuleSubject<'a>,
    name: &str,
    value: &'a Json,
) -> Option<RuleSubject<'a>> {
    let declared = subject
        .schema
        .get("properties")
        .and_then(|all| all.get(name));
    let schema = declared.or_else(|| map_value_schema(subject.schema))?;
    let old = subject.old.and_then(|old| old.get(name));
    Some(child_subject(subject, schema, value, old))
}

/// Correlates a list item with the old item that has the same keys.
fn item_subject<'a>(subject: RuleSubject<'a>, item: &'a Json) -> RuleSubject<'a> {
    let shape = ValueShape::from_schema(subject.schema);
    let keys: Vec<&str> = shape.map_keys().collect();
    let same = |old: &&Json| keys.iter().all(|key| old.get(key) == item.get(key));
    let old = match subject.old {
        Some(Json::Array(old_items)) if shape.list_type() == "map" => old_items.iter().find(same),
        _ => None,
    };
    let schema = subject.schema.get("items").unwrap_or(subject.schema);
    child_subject(subject, schema, item, old)
}

fn evaluate_rule(
    rule: &ValidationRule,
    subject: RuleSubject<'_>,
    path: &str,
    budget: &mut CostBudget,
    causes: &mut Vec<StatusCause>,
) -> bool {
    let old = subject.old.filter(|old| !old.is_null());
    if rule.reads_old && old.is_none() && !rule.optional_old {
        return true;
    }
    let variables = variables(rule, subject, old);
    let verdict = budget.run(|meter| rule.program.run(&variables, meter));
    match verdict {
        Ok(Value::Bool(true)) => true,
        Ok(_) => {
            if !rule.reads_old
                && subject
                    .nearest_correlated
                    .is_some_and(|(new, old)| new == old)
            {
                return true;
            }
            let (message, goes_on) = violation_message(rule, &variables, budget);
            causes.push(violation(rule, subject.value, path, &message));
            goes_on
        }
        Err(error) => {
            let (text, goes_on) = error_message(rule, &error);
            causes.push(StatusCause::invalid_because(
                format_path(path),
                format!("{}: {text}", quoted_type(subject.schema)),
            ));
            goes_on
        }
    }
}

fn variables<'a>(
    rule: &ValidationRule,
    subject: RuleSubject<'a>,
    old: Option<&'a Json>,
) -> Vec<(&'static str, Value<'a>)> {
    let shape = ValueShape::Schema(subject.schema, subject.root);
    let mut variables = vec![("self", shape.to_value(subject.value))];
    let old = old.map(|old| shape.to_value(old));
    if rule.optional_old {
        variables.push(("oldSelf", Value::Optional(old.map(std::sync::Arc::new))));
    } else if let Some(old) = old {
        variables.push(("oldSelf", old));
    }
    variables
}

fn quoted_type(schema: &Json) -> String {
    let kind = schema.get("type").and_then(Json::as_str);
    format!("{:?}", kind.unwrap_or_default())
}

/// Formats a path for a message.
fn format_path(path: &str) -> String {
    let path = if path.is_empty() {
        StatusCause::ROOT_FIELD
    } else {
        path
    };
    path.to_owned()
}

/// Returns the message for a rule that could not be evaluated, and whether evaluation continues
/// with the other rules.
fn error_message(rule: &ValidationRule, error: &EvaluationError) -> (String, bool) {
    let rule_text = if rule.message.is_empty() {
        rule.rule.trim()
    } else {
        &rule.message
    };
    match error {
        EvaluationError::BudgetSpent => (error.to_string(), false),
        EvaluationError::CallCostExceeded(text) => {
            let text = format!(
                "'{text}': no further validation rules will be run due to call cost exceeds limit for rule: {rule_text}"
            );
            (text, false)
        }
        EvaluationError::NoSuchOverload => {
            let text = format!(
                "'{error}': call arguments did not match a supported operator, function or macro signature for rule: {rule_text}"
            );
            (text, true)
        }
        EvaluationError::Failed(text) => (format!("{text} evaluating rule: {rule_text}"), true),
    }
}

fn violation_message(
    rule: &ValidationRule,
    variables: &dyn VariableResolver<'_>,
    budget: &mut CostBudget,
) -> (String, bool) {
    let plain = if rule.message.is_empty() {
        format!("failed rule: {}", rule.rule.trim())
    } else {
        rule.message.clone()
    };
    let Some((program, source)) = &rule.message_expression else {
        return (plain, true);
    };
    match evaluate_message(program, variables, budget) {
        Ok(text) => (text.unwrap_or(plain), true),
        Err(EvaluationError::BudgetSpent) => {
            const TEXT: &str = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
            (TEXT.to_owned(), false)
        }
        Err(EvaluationError::CallCostExceeded(_)) => {
            let text = format!(
                "no further validation rules will be run due to call cost exceeds limit for messageExpression: {source:?}"
            );
            (text, false)
        }
        Err(EvaluationError::NoSuchOverload | EvaluationError::Failed(_)) => (plain, true),
    }
}

/// Evaluates a `messageExpression`. Returns `None` if the result is not a usable message.
fn evaluate_message(
    program: &CelProgram,
    variables: &dyn VariableResolver<'_>,
    budget: &mut CostBudget,
) -> Result<Option<String>, EvaluationError> {
    let value = budget.run(|meter| program.run(variables, meter))?;
    let Value::String(text) = value else {
        return Ok(None);
    };
    let text = text.trim();
    let fits = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
    Ok(fits.then(|| text.to_owned()))
}

fn violation(rule: &ValidationRule, value: &Json, path: &str, message: &str) -> StatusCause {
    let field = match rule.field_path.as_str() {
        "" => format_path(path),
        child => child_path(path, child),
    };
    // Objects and lists are not printed.
    let value = match value {
        Json::Object(_) | Json::Array(_) => String::new(),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => format!(": {value}"),
    };
    let (reason, message) = match rule.reason.as_str() {
        "FieldValueForbidden" => ("FieldValueForbidden", format!("Forbidden: {message}")),
        "FieldValueRequired" => ("FieldValueRequired", format!("Required value: {message}")),
        "FieldValueDuplicate" => ("FieldValueDuplicate", format!("Duplicate value{value}")),
        _ => (
            "FieldValueInvalid",
            format!("Invalid value{value}: {message}"),
        ),
    };
    StatusCause {
        reason,
        message,
        field,
    }
}
