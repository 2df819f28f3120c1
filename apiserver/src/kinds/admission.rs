//! Defaulting and validation of the kinds that configure admission. Texts and rules are Kubernetes'
//! (`pkg/apis/admissionregistration/validation`, `pkg/apis/core/validation`).

pub(crate) mod matching;

pub(crate) mod policies;

mod mutations;

pub(crate) mod quotas;

pub(crate) mod ranges;

pub(crate) mod webhooks;

use objects::registry::ResourceDescriptor;
use objects::registry::builtin::admission::{
    BINDINGS, LIMIT_RANGES, MUTATING, MUTATING_BINDINGS, MUTATING_POLICIES, POLICIES, QUOTAS,
    VALIDATING,
};
use objects::status::StatusCause;
use serde_json::{Map, Value, json};

/// Fills in defaults, so that readers see the effective values.
pub(crate) fn complete(resource: &ResourceDescriptor, object: &mut Value) {
    match resource.plural.as_str() {
        MUTATING | VALIDATING => webhooks::complete(object, resource.plural == MUTATING),
        POLICIES | MUTATING_POLICIES => policies::complete(object),
        BINDINGS | MUTATING_BINDINGS => policies::complete_binding(object),
        QUOTAS => quotas::complete(object),
        LIMIT_RANGES => ranges::complete(object),
        _ => {}
    }
}

/// Returns all validation errors of an object.
#[must_use]
pub(crate) fn check(resource: &ResourceDescriptor, object: &Value) -> Vec<StatusCause> {
    match resource.plural.as_str() {
        MUTATING | VALIDATING => webhooks::check(object, resource.plural == MUTATING),
        POLICIES => policies::check(object, policies::check_verdicts),
        MUTATING_POLICIES => policies::check(object, mutations::check),
        BINDINGS => [
            policies::check_binding(object),
            policies::check_actions(object),
        ]
        .concat(),
        MUTATING_BINDINGS => policies::check_binding(object),
        QUOTAS => quotas::check(object),
        LIMIT_RANGES => ranges::check(object),
        _ => Vec::new(),
    }
}

/// Sets a field that is absent.
fn set_default(map: &mut Map<String, Value>, field: &str, value: Value) {
    if map.get(field).is_none_or(Value::is_null) {
        map.insert(field.to_owned(), value);
    }
}

/// The entries of a list of objects; none if it is absent.
fn items_mut<'a>(object: &'a mut Value, pointer: &str) -> Vec<&'a mut Map<String, Value>> {
    let list = object.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
        .collect()
}

fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value
        .get(field)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

fn str_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}

/// Checks that a field has one of the allowed values.
fn check_one_of(
    value: &Value,
    field: &str,
    words: &[&str],
    path: &str,
    causes: &mut Vec<StatusCause>,
) {
    let found = str_field(value, field);
    if !found.is_empty() && !words.contains(&found) {
        causes.push(not_supported(&format!("{path}.{field}"), found, words));
    }
}

fn not_supported(path: &str, found: &str, words: &[&str]) -> StatusCause {
    let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    let text = format!(
        "Unsupported value: {found:?}: supported values: {}",
        words.join(", ")
    );
    StatusCause::new(path, text)
}

fn duplicate(path: impl Into<String>, found: &str) -> StatusCause {
    StatusCause::new(path, format!("Duplicate value: {found:?}"))
}

/// Converts numbers to strings, the form in which quantities are stored.
fn amounts_as_text(map: Option<&mut Value>) {
    for amount in map
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|map| map.iter_mut())
        .map(|(_, amount)| amount)
    {
        if amount.is_number() {
            *amount = json!(amount.to_string());
        }
    }
}
