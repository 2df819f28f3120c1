//! Schema defaulting, which Kubernetes applies on every write and when reading from storage.

use serde_json::{Map, Value};

use super::is_unset_null;

/// Applies a schema's defaults and removes nulls from non-nullable fields.
pub fn apply_defaults(schema: &Value, object: &mut Value) {
    match object {
        Value::Object(fields) => {
            if let Some(Value::Object(properties)) = schema.get("properties") {
                default_properties(properties, fields);
            }
            if let Some(rest @ Value::Object(_)) = schema.get("additionalProperties") {
                default_additional_properties(schema, rest, fields);
            }
        }
        Value::Array(items) => {
            if let Some(schema) = schema.get("items") {
                items.iter_mut().for_each(|item| default_null(schema, item));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn default_properties(properties: &Map<String, Value>, fields: &mut Map<String, Value>) {
    fields.retain(|name, value| match properties.get(name) {
        Some(schema) if is_unset_null(schema, value) => false,
        Some(schema) => {
            apply_defaults(schema, value);
            true
        }
        None => true,
    });
    for (name, schema) in properties {
        if let Some(default) = schema.get("default")
            && !fields.contains_key(name)
        {
            apply_defaults(schema, fields.entry(name).or_insert(default.clone()));
        }
    }
}

fn default_additional_properties(schema: &Value, rest: &Value, fields: &mut Map<String, Value>) {
    let properties = schema.get("properties");
    let is_rest = |name: &str| properties.is_none_or(|all| all.get(name).is_none());
    for (name, value) in fields.iter_mut() {
        if is_rest(name) {
            default_null(rest, value);
        }
    }
}

/// Defaults a null list item or map value.
fn default_null(schema: &Value, value: &mut Value) {
    if is_unset_null(schema, value)
        && let Some(default) = schema.get("default")
    {
        *value = default.clone();
    }
    apply_defaults(schema, value);
}

/// Removes the null map values of a custom resource that are neither nullable nor have a default.
pub fn prune_null_values(schema: &Value, object: &mut Value) {
    match object {
        Value::Object(fields) => fields.retain(|name, value| {
            let own = schema["properties"].get(name);
            let own = own.unwrap_or(&schema["additionalProperties"]);
            if !own.is_object() {
                return true;
            }
            prune_null_values(own, value);
            !is_unset_null(own, value) || own.get("default").is_some()
        }),
        Value::Array(items) => {
            for item in items {
                prune_null_values(&schema["items"], item);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_and_null_fields_are_defaulted() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "a": {"type": "integer", "default": 1},
            "b": {"type": "integer", "nullable": true, "default": 2},
            "c": {"type": "string"},
            "d": {"type": "object", "default": {}, "properties": {"e": {"type": "string", "default": "x"}}},
            "f": {"type": "array", "items": {"type": "object", "properties": {"g": {"default": true, "type": "boolean"}}}},
            "h": {"type": "object", "additionalProperties": {"type": "string", "default": "z"}}
        }}}});
        let table = [
            (json!({}), json!({})),
            (
                json!({"spec": {}}),
                json!({"spec": {"a": 1, "b": 2, "d": {"e": "x"}}}),
            ),
            (
                json!({"spec": {"a": null, "b": null, "c": null, "d": {"e": "y"}, "f": [{}, {"g": false}], "h": {"i": null}}}),
                json!({"spec": {"a": 1, "b": null, "d": {"e": "y"}, "f": [{"g": true}, {"g": false}], "h": {"i": "z"}}}),
            ),
        ];
        for (given, expected) in table {
            let mut object = given.clone();
            apply_defaults(&schema, &mut object);
            assert_eq!(object, expected, "{given}");
            apply_defaults(&schema, &mut object);
            assert_eq!(object, expected, "twice is once");
        }
    }

    #[test]
    fn a_null_map_value_is_pruned_unless_its_schema_gives_it_a_meaning() {
        for (values, expected) in [
            (json!({"type": "string"}), json!({"b": "x"})),
            (json!({"nullable": true}), json!({"a": null, "b": "x"})),
            (json!({"default": "z"}), json!({"a": "z", "b": "x"})),
            (json!(true), json!({"a": null, "b": "x"})),
        ] {
            let schema =
                json!({"properties": {"list": {"items": {"additionalProperties": values}}}});
            let mut object = json!({"list": [{"a": null, "b": "x"}, null]});
            prune_null_values(&schema, &mut object);
            apply_defaults(&schema, &mut object);
            assert_eq!(object, json!({"list": [expected, null]}), "{schema}");
        }
    }
}
