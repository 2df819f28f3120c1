//! Validates an apply configuration against its schema. An undeclared field cannot be owned, so
//! apply rejects what other writes prune (structured-merge-diff, `typed/validate.go`).

use std::collections::BTreeSet;

use serde_json::{Map as Fields, Value};
use stoa_manifests::value_budget::PROBLEMS_MAX;

use super::element::Element;
use super::entries::element;
use super::types::{ListRelation, MergeList, MergeMap, MergeScalar, MergeType};
use crate::object::go_type;

/// Every value below a path copies it, so only its start is kept.
const PATH_BYTES_MAX: usize = 1_024;

/// Formats a value for a message.
type ValueFormat = fn(&Value) -> String;

/// Returns the first schema violations, worded as in Kubernetes.
#[must_use]
pub fn problems(type_: &MergeType, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    check_value(type_, value, "", &mut found, go_format);
    found
}

/// Like [`problems`], but the messages have `<hidden>` in place of each value.
#[must_use]
pub fn problems_without_values(type_: &MergeType, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    check_value(type_, value, "", &mut found, |_| "<hidden>".to_owned());
    found
}

/// Joins the violations into one message.
#[must_use]
pub fn join_problems(problems: &[String]) -> String {
    match problems {
        [only] => only.clone(),
        many => {
            let lines: String = many.iter().map(|line| format!("\n  {line}")).collect();
            format!("errors:{lines}")
        }
    }
}

fn check_value(
    type_: &MergeType,
    value: &Value,
    path: &str,
    found: &mut Vec<String>,
    show: ValueFormat,
) {
    let path = &path[..path.floor_char_boundary(PATH_BYTES_MAX)];
    let mut wrong = |text: String| found.push(with_path(path, &text));
    match (value, type_) {
        (Value::Null, _) => {}
        (Value::Object(fields), MergeType { map: Some(map), .. }) => {
            check_map(map, fields, path, found, show)
        }
        (
            Value::Array(items),
            MergeType {
                list: Some(list), ..
            },
        ) => check_list(list, items, path, found, show),
        (
            plain,
            MergeType {
                map: None,
                scalar: Some(scalar),
                ..
            },
        ) => {
            if !fits(*scalar, plain) {
                wrong(mismatch(*scalar, plain, show));
            }
        }
        (
            plain,
            MergeType {
                scalar: Some(scalar),
                ..
            },
        ) if fits(*scalar, plain) => {}
        (other, MergeType { map: Some(_), .. }) => {
            wrong(format!("expected map, got &{{{}}}", show(other)))
        }
        (other, MergeType { list: Some(_), .. }) => {
            wrong(format!("expected list, got &{{{}}}", show(other)))
        }
        (_, MergeType { .. }) => wrong("field not declared in schema".to_owned()),
    }
}

fn with_path(path: &str, text: &str) -> String {
    if path.is_empty() {
        text.to_owned()
    } else {
        format!("{path}: {text}")
    }
}

fn fits(scalar: MergeScalar, value: &Value) -> bool {
    match scalar {
        MergeScalar::Number => value.is_number(),
        MergeScalar::Text => value.is_string(),
        MergeScalar::Boolean => value.is_boolean(),
        MergeScalar::Any => !value.is_array() && !value.is_object(),
    }
}

fn mismatch(scalar: MergeScalar, value: &Value, show: ValueFormat) -> String {
    let got = show(value);
    match scalar {
        MergeScalar::Number => format!("expected numeric (int or float), got {}", go_type(value)),
        MergeScalar::Text => {
            format!("expected string, got &value.valueUnstructured{{Value:{got}}}")
        }
        MergeScalar::Boolean => format!("expected boolean, got &{{{got}}}"),
        MergeScalar::Any => format!("expected any scalar, got &{{{got}}}"),
    }
}

fn go_format(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), String::from)
}

fn check_map(
    map: &MergeMap,
    fields: &Fields<String, Value>,
    path: &str,
    found: &mut Vec<String>,
    show: ValueFormat,
) {
    for (name, value) in fields {
        if found.len() >= PROBLEMS_MAX {
            return;
        }
        let path = format!("{path}.{name}");
        match map.declared_field(name) {
            Some(type_) => check_value(type_, value, &path, found, show),
            None => found.push(with_path(&path, "field not declared in schema")),
        }
    }
}

fn check_list(
    list: &MergeList,
    items: &[Value],
    path: &str,
    found: &mut Vec<String>,
    show: ValueFormat,
) {
    let mut seen = BTreeSet::new();
    for (n, item) in items.iter().enumerate() {
        if found.len() >= PROBLEMS_MAX {
            return;
        }
        let entry_key = if list.is_atomic() {
            Element::Index(i64::try_from(n).unwrap_or(i64::MAX))
        } else if let Some(element) = element(list, item) {
            element
        } else {
            found.push(with_path(
                path,
                &format!("element {n}: {}", missing_identity_message(list, item)),
            ));
            return;
        };
        if !list.is_atomic() && !seen.insert(entry_key.clone()) {
            found.push(with_path(
                path,
                &format!("duplicate entries for key {entry_key}"),
            ));
        }
        check_value(
            list.item(),
            item,
            &format!("{path}{entry_key}"),
            found,
            show,
        );
    }
}

fn missing_identity_message(list: &MergeList, item: &Value) -> String {
    let keys = match &list.relation {
        ListRelation::Keyed(keys) => keys,
        ListRelation::Set | ListRelation::Atomic => {
            return invalid_set_entry_message(item).to_owned();
        }
    };
    match item {
        Value::Null => "associative list with keys may not have a null element".to_owned(),
        Value::Object(_) => {
            let names: Vec<String> = keys.iter().map(|key| format!("{:?}", key.name)).collect();
            format!(
                "associative list with keys has an element that omits all key fields [{}] \
                 (and doesn't have default values for any key fields)",
                names.join(" ")
            )
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            "associative list with keys may not have non-map elements".to_owned()
        }
    }
}

fn invalid_set_entry_message(item: &Value) -> &'static str {
    match item {
        Value::Object(_) => "associative list without keys has an element that's a map type",
        Value::Array(_) => "not supported: associative list with lists as elements",
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            "associative list without keys has an element that's an explicit null"
        }
    }
}
