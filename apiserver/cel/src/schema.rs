//! Reads the parts of an OpenAPI schema that types and values both depend on.

use serde_json::Value as Json;

/// Returns the schema of a map's values, or `None` if the schema is not a map.
#[must_use]
pub fn map_value_schema(schema: &Json) -> Option<&Json> {
    schema
        .get("additionalProperties")
        .filter(|inner| inner.is_object())
}

/// Returns true if this keyword of the schema is `true`.
#[must_use]
pub fn flag(schema: &Json, name: &str) -> bool {
    schema.get(name) == Some(&Json::Bool(true))
}
