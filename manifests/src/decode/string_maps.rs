//! Checks map values that must be strings but that YAML reads as another type, such as the label
//! `port: 8080` or `debug: true` in a ConfigMap. Also checks Base64 values.

use serde_json::Value;

use super::{ManifestDocument, ManifestProblem};
use crate::validate::base64;

/// The value type of a map.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StringMapValues {
    Text,
    Base64,
}

/// String maps that every object has.
const COMMON_MAPS: [(&str, StringMapValues); 2] = [
    ("metadata.labels", StringMapValues::Text),
    ("metadata.annotations", StringMapValues::Text),
];

/// String maps of specific `v1` kinds.
const KIND_MAPS: [(&str, &str, StringMapValues); 4] = [
    ("ConfigMap", "data", StringMapValues::Text),
    ("ConfigMap", "binaryData", StringMapValues::Base64),
    ("Secret", "stringData", StringMapValues::Text),
    ("Secret", "data", StringMapValues::Base64),
];

/// Reports every value that should be a string but is not. Messages never quote values, which may
/// be secret.
pub(super) fn problems(document: &ManifestDocument) -> Vec<ManifestProblem> {
    let kind = document.str_at(&["kind"]);
    let is_core = document.str_at(&["apiVersion"]) == "v1";
    let own = KIND_MAPS.iter().filter(|row| is_core && row.0 == kind);
    let maps = COMMON_MAPS.into_iter().chain(own.map(|row| (row.1, row.2)));
    maps.flat_map(|(path, value_type)| map_problems(document, path, value_type))
        .collect()
}

fn map_problems(
    document: &ManifestDocument,
    path: &str,
    value_type: StringMapValues,
) -> Vec<ManifestProblem> {
    let mut steps = path.split('.');
    let map = steps.try_fold(&document.object, |value, step| value.get(step));
    let fields = map.and_then(Value::as_object).into_iter().flatten();
    let wrong = fields.filter_map(|(key, value)| {
        let message = value_problem(value, value_type)?;
        Some(document.problem(&format!("{path}.{key}"), message))
    });
    wrong.take(crate::schema::ERRORS_MAX).collect()
}

fn value_problem(value: &Value, value_type: StringMapValues) -> Option<String> {
    let unquoted = |what: &str| Some(format!("must be a string, not {what}: put it in quotes"));
    match value {
        Value::String(text) if value_type == StringMapValues::Base64 => {
            base64::validation_error(text)
        }
        // The API treats null as unset.
        Value::String(_) | Value::Null => None,
        Value::Bool(_) => unquoted("a boolean"),
        Value::Number(_) => unquoted("a number"),
        Value::Array(_) => Some("must be a string, not a list".to_owned()),
        Value::Object(_) => Some("must be a string, not a mapping".to_owned()),
    }
}
