//! Converts a decoded protobuf message to the JSON that Go writes for the same object.

use jiff::Timestamp;
use serde_json::{Map, Value};
use stoa_manifests::codec;
use stoa_manifests::value_budget::{ValueBudget, count_json};
use stoa_proto_codec::error::ProtoDecodeError;
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoMessageLayout};

use super::tables::message_of;

/// Adds the fields of a message to `object`. `budget` is for the JSON text that is embedded in it.
pub(super) fn convert(
    layout: &ProtoMessageLayout,
    message: Map<String, Value>,
    object: &mut Map<String, Value>,
    budget: &mut ValueBudget,
) -> Result<(), ProtoDecodeError> {
    for (name, value) in message {
        let Some(field) = layout.field_by_name(&name) else {
            continue;
        };
        let value = field_value(field, value, budget).map_err(|error| error.in_field(&name))?;
        if value.is_null() || is_zero(&value) && field.options.has("omitempty") {
            continue;
        }
        match (field.options.has("inline"), value) {
            (true, Value::Object(fields)) => object.extend(fields),
            (_, value) => _ = object.insert(name, value),
        }
    }
    Ok(())
}

fn is_zero(value: &Value) -> bool {
    *value == "" || *value == 0 || *value == false
}

fn field_value(
    field: &ProtoField,
    value: Value,
    budget: &mut ValueBudget,
) -> Result<Value, ProtoDecodeError> {
    let mut one = |value| single_value(field, value, budget);
    match (field.cardinality, value) {
        (ProtoCardinality::Repeated, Value::Array(list)) => list.into_iter().map(one).collect(),
        (ProtoCardinality::Map, Value::Object(map)) => {
            let entries = map.into_iter();
            entries.map(|(key, value)| Ok((key, one(value)?))).collect()
        }
        (_, value) => one(value),
    }
}

/// Converts one value. Null stands for an absent one.
fn single_value(
    field: &ProtoField,
    value: Value,
    budget: &mut ValueBudget,
) -> Result<Value, ProtoDecodeError> {
    match (message_of(field), value) {
        (Some(layout), Value::Object(message)) => {
            let mut object = Map::new();
            convert(layout, message, &mut object, budget)?;
            json_form(layout, object, budget)
        }
        (_, Value::Number(number)) if number.is_f64() => Ok(double(number.as_f64().unwrap_or(0.0))),
        (_, scalar) => Ok(scalar),
    }
}

/// Does what the type's `MarshalJSON` does in Go, if it has one.
fn json_form(
    layout: &ProtoMessageLayout,
    mut fields: Map<String, Value>,
    budget: &mut ValueBudget,
) -> Result<Value, ProtoDecodeError> {
    let mut take = |name: &str| fields.remove(name);
    Ok(match layout.options.get("json") {
        Some("time") => time(&fields, "%Y-%m-%dT%H:%M:%SZ")?,
        Some("microtime") => time(&fields, "%Y-%m-%dT%H:%M:%S.%6fZ")?,
        Some("quantity") => take("string")
            .filter(|text| text != "")
            .unwrap_or_else(|| "0".into()),
        Some("int-or-string") => match take("type").and_then(|type_| type_.as_i64()) {
            Some(1) => take("strval").unwrap_or_else(|| "".into()),
            Some(_) | None => take("intval").unwrap_or_else(|| 0.into()),
        },
        // serde_json bounds the depth.
        Some("raw") => match take("raw").as_ref().and_then(Value::as_str) {
            Some("") | None => Value::Null,
            Some(text) => {
                budget
                    .charge(count_json(text.as_bytes()))
                    .map_err(|error| ProtoDecodeError::new(error.to_string()))?;
                codec::from_str(text)
                    .map_err(|error| ProtoDecodeError::new(format!("invalid JSON: {error}")))?
            }
        },
        Some("items") => take("items").unwrap_or_else(|| Value::Array(Vec::new())),
        // Go prefers a list to the schema, and the schema to the boolean.
        Some("union") => ["jsonschemas", "property", "schema", "allows"]
            .into_iter()
            .find_map(take)
            .or_else(|| layout.field_by_name("allows").map(|_flag| false.into()))
            .unwrap_or_default(),
        Some(_) | None => fields.into(),
    })
}

/// Converts a double as Go writes it: integers have no fraction.
fn double(number: f64) -> Value {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    if number.fract() == 0.0 && number.abs() <= EXACT {
        (number as i64).into()
    } else {
        number.into()
    }
}

/// Formats a time. An empty message is Go's zero time, which is null in JSON.
fn time(fields: &Map<String, Value>, format: &str) -> Result<Value, ProtoDecodeError> {
    if fields.is_empty() {
        return Ok(Value::Null);
    }
    let part = |name: &str| fields.get(name).and_then(Value::as_i64).unwrap_or_default();
    let time = Timestamp::new(part("seconds"), part("nanos") as i32)
        .map_err(|_range| ProtoDecodeError::new("the time is out of range"))?;
    Ok(time.strftime(format).to_string().into())
}
