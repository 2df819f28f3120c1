//! Defaulting and validation of the kinds that configure admission. Texts and rules are Kubernetes'
//! (`pkg/apis/admissionregistration/validation`, `pkg/apis/core/validation`).

pub(crate) mod matching;

pub(crate) mod policies;

mod mutations;

pub(crate) mod quotas;

pub(crate) mod ranges;

pub(crate) mod webhooks;

use serde_json::{Map, Value, json};
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::registry::builtin::admission::{
    BINDINGS, GROUP, LIMIT_RANGES, MUTATING, MUTATING_BINDINGS, MUTATING_POLICIES, POLICIES,
    QUOTAS, VALIDATING,
};
use stoa_objects::status::StatusCause;

use crate::kinds::ResourceStrategy;

pub(super) const MUTATING_WEBHOOKS: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        webhooks::complete(object.json_mut(), true);
        Ok(())
    },
    validate: |_, object, _| webhooks::check(object, true),
    ..ResourceStrategy::new((GROUP, MUTATING))
};

pub(super) const VALIDATING_WEBHOOKS: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        webhooks::complete(object.json_mut(), false);
        Ok(())
    },
    validate: |_, object, _| webhooks::check(object, false),
    ..ResourceStrategy::new((GROUP, VALIDATING))
};

pub(super) const MUTATING_POLICY: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        policies::complete(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| policies::check(object, mutations::check),
    ..ResourceStrategy::new((GROUP, MUTATING_POLICIES))
};

pub(super) const VALIDATING_POLICY: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        policies::complete(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| policies::check(object, policies::check_verdicts),
    ..ResourceStrategy::new((GROUP, POLICIES))
};

pub(super) const MUTATING_BINDING: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        policies::complete_binding(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| policies::check_binding(object),
    ..ResourceStrategy::new((GROUP, MUTATING_BINDINGS))
};

pub(super) const VALIDATING_BINDING: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        policies::complete_binding(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| {
        [
            policies::check_binding(object),
            policies::check_actions(object),
        ]
        .concat()
    },
    ..ResourceStrategy::new((GROUP, BINDINGS))
};

pub(super) const RESOURCE_QUOTA: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        quotas::complete(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| quotas::check(object),
    ..ResourceStrategy::new(("", QUOTAS))
};

pub(super) const LIMIT_RANGE: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        ranges::complete(object.json_mut());
        Ok(())
    },
    validate: |_, object, _| ranges::check(object),
    ..ResourceStrategy::new(("", LIMIT_RANGES))
};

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
    StatusCause::new(path, FieldErrorReason::NotSupported, text)
}

fn duplicate(path: impl Into<String>, found: &str) -> StatusCause {
    StatusCause::new(
        path,
        FieldErrorReason::Duplicate,
        format!("Duplicate value: {found:?}"),
    )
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
