//! Removes the values that Go's encoder omits, by the `omitempty` tags in the tables. A spec then
//! equals itself after it has passed through a Go client, which the checks of immutable fields rely on.

use serde_json::{Map, Value};
use stoa_proto_codec::table::{ProtoCardinality, ProtoMessageLayout};

use super::tables;

/// Removes the zero values of a built-in object, except in metadata and in the entries of maps.
pub fn omit_zero_values(api_version: &str, kind: &str, object: &mut Value) {
    if let Some(layout) = tables::kind(api_version, kind) {
        omit_in(layout, object);
    }
}

fn omit_in(layout: &'static ProtoMessageLayout, value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| omit_in(layout, item)),
        Value::Object(fields) => fields.retain(|name, value| keep_field(layout, name, value)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Empty strings and `readOnly: false` are omitted even where Go has a pointer. Stored Pod templates
/// lack them, and applying the same manifest again must not start a rollout.
fn keep_field(layout: &'static ProtoMessageLayout, name: &str, value: &mut Value) -> bool {
    let field = || {
        layout
            .field_by_name(name)
            .or_else(|| tables::json_field(layout, name))
    };
    match value {
        Value::Null => false,
        // In a claim, an empty class means none, and an absent one means the default. In a
        // NetworkPolicy, an empty port is invalid, and an absent one means all.
        Value::String(text) => {
            !text.is_empty()
                || name == "storageClassName"
                || name == "port" && layout.field_by_name("endPort").is_some()
        }
        Value::Bool(_) | Value::Number(_) => {
            let is_omitted =
                || name == "readOnly" || field().is_some_and(|own| own.options.has("omitempty"));
            (*value != false && *value != 0) || !is_omitted()
        }
        Value::Array(items) if items.is_empty() => false,
        Value::Array(_) | Value::Object(_) if name == "metadata" => true,
        Value::Array(_) | Value::Object(_) => {
            let field = field();
            if field.is_some_and(|own| own.cardinality == ProtoCardinality::Map) {
                return !value.as_object().is_some_and(Map::is_empty);
            }
            if let Some(inner) = field.and_then(tables::message_of) {
                omit_in(inner, value);
            }
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn zero_values_of_pointers_and_of_map_entries_stay() {
        let mut service = json!({"spec": {
            "publishNotReadyAddresses": false, "externalName": "", "externalIPs": [],
            "ports": [{"port": 80, "nodePort": 0}], "selector": {"a": ""},
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 0}},
        }});
        super::omit_zero_values("v1", "Service", &mut service);
        let expected = json!({
            "ports": [{"port": 80}], "selector": {"a": ""},
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 0}},
        });
        assert_eq!(service["spec"], expected);
    }
}
