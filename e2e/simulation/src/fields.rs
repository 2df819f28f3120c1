//! Reads fields of objects as JSON.

use serde_json::Value;

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(crate) fn number(value: &Value) -> usize {
    value.as_u64().unwrap_or(0) as usize
}

pub(crate) fn has_condition(object: &Value, type_: &str) -> bool {
    let mut all = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    all.any(|condition| condition["type"] == type_ && condition["status"] == "True")
}
