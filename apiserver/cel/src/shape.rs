//! Maps JSON to CEL values, either untyped or according to a structural schema. With a schema, a
//! `number` is a double, a `date-time` is a timestamp, and unknown fields are hidden
//! (`apiserver/pkg/cel/common`).

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value as Json;

use super::convert;
use super::escape::unescape;
use super::value::{CelList, CelMap, CelString, Value};
use crate::schema::{flag, map_value_schema};

/// The schema information for one part of an object.
#[derive(Clone, Copy, Debug)]
pub enum ValueShape<'a> {
    /// No schema: the JSON is read as it is.
    Untyped,
    /// A schema, and whether the value is a resource with `apiVersion`, `kind` and `metadata`.
    Schema(&'a Json, bool),
    /// Object metadata, of which only `name` and `generateName` are visible.
    Metadata,
}

impl<'a> ValueShape<'a> {
    /// Returns the shape for a schema.
    #[must_use]
    pub fn from_schema(schema: &'a Json) -> Self {
        Self::Schema(schema, flag(schema, "x-kubernetes-embedded-resource"))
    }

    /// Returns the shape of a list's items.
    pub(crate) fn item(self) -> Self {
        match self {
            Self::Schema(schema, _) => schema.get("items").map_or(Self::Untyped, Self::from_schema),
            Self::Untyped | Self::Metadata => Self::Untyped,
        }
    }

    /// Returns the list's `x-kubernetes-list-type`: `set`, `map` or `atomic`.
    #[must_use]
    pub fn list_type(self) -> &'a str {
        match self {
            Self::Schema(schema, _) => {
                let kind = schema.get("x-kubernetes-list-type").and_then(Json::as_str);
                kind.unwrap_or("atomic")
            }
            Self::Untyped | Self::Metadata => "atomic",
        }
    }

    /// Returns the list's `x-kubernetes-list-map-keys`.
    pub fn map_keys(self) -> impl Iterator<Item = &'a str> {
        let keys = match self {
            Self::Schema(schema, _) => schema.get("x-kubernetes-list-map-keys"),
            Self::Untyped | Self::Metadata => None,
        };
        let keys = keys.and_then(Json::as_array).into_iter().flatten();
        keys.filter_map(Json::as_str)
    }

    /// Returns a field's JSON name and shape, given its name in an expression.
    pub(crate) fn field(self, name: &str) -> Option<(Cow<'_, str>, Self)> {
        let plain = Cow::Borrowed(name);
        match self {
            Self::Untyped => Some((plain, Self::Untyped)),
            Self::Metadata => {
                matches!(name, "name" | "generateName").then_some((plain, Self::Untyped))
            }
            Self::Schema(schema, _) if map_value_schema(schema).is_some() => {
                Some((plain, self.child(name)?))
            }
            Self::Schema(..) => {
                let name = unescape(name);
                let shape = self.child(&name)?;
                Some((name, shape))
            }
        }
    }

    /// Returns a field's shape, given its JSON name.
    pub(crate) fn child(self, name: &str) -> Option<Self> {
        match self {
            Self::Untyped => Some(Self::Untyped),
            Self::Metadata => matches!(name, "name" | "generateName").then_some(Self::Untyped),
            Self::Schema(schema, object) => {
                if let Some(inner) = map_value_schema(schema) {
                    return Some(Self::from_schema(inner));
                }
                match name {
                    "metadata" if object => return Some(Self::Metadata),
                    "apiVersion" | "kind" if object => return Some(Self::Untyped),
                    _ => {}
                }
                schema.get("properties")?.get(name).map(Self::from_schema)
            }
        }
    }

    /// Converts a JSON value to a CEL value of this shape.
    #[must_use]
    pub fn to_value(self, value: &'a Json) -> Value<'a> {
        let schema = match self {
            Self::Schema(schema, _) if !flag(schema, "x-kubernetes-int-or-string") => schema,
            Self::Schema(..) | Self::Untyped | Self::Metadata => {
                return self.to_untyped_value(value);
            }
        };
        let text = |name: &str| schema.get(name).and_then(Json::as_str).unwrap_or_default();
        match (value, text("type")) {
            (Json::Number(number), "number") => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
            (Json::String(string), "string") => formatted(string, text("format")),
            _ => self.to_untyped_value(value),
        }
    }

    fn to_untyped_value(self, value: &'a Json) -> Value<'a> {
        match value {
            Json::Null => Value::Null,
            Json::Bool(b) => Value::Bool(*b),
            Json::Number(number) => number_of(number, self),
            Json::String(text) => Value::String(CelString::Borrowed(text)),
            Json::Array(items) => Value::List(CelList::Json(items, self)),
            Json::Object(fields) => Value::Map(CelMap::Json(fields, self)),
        }
    }
}

fn number_of<'a>(number: &serde_json::Number, shape: ValueShape<'_>) -> Value<'a> {
    if let Some(n) = number.as_i64() {
        return Value::Int(n);
    }
    let double = number.as_f64().unwrap_or(f64::NAN);
    let whole = matches!(shape, ValueShape::Schema(schema, _) if schema.get("type") == Some(&Json::from("integer")));
    if whole && double.fract() == 0.0 && double.abs() < 9e18 {
        #[expect(clippy::cast_possible_truncation, reason = "whole and within range")]
        return Value::Int(double as i64);
    }
    Value::Double(double)
}

/// Converts a string according to its `format`. A string that does not parse stays a string.
fn formatted<'a>(text: &'a str, format: &str) -> Value<'a> {
    let plain = Value::String(CelString::Borrowed(text));
    match format {
        "date-time" => convert::parse_timestamp(text).map_or(plain, Value::Timestamp),
        "date" => {
            let start = convert::parse_timestamp(&format!("{text}T00:00:00Z"));
            start.map_or(plain, Value::Timestamp)
        }
        "duration" => {
            stoa_manifests::duration::parse_go_duration(text).map_or(plain, Value::Duration)
        }
        "byte" => {
            use base64::Engine as _;
            let bytes = base64::engine::general_purpose::STANDARD.decode(text);
            bytes.map_or(plain, |bytes| Value::Bytes(Arc::from(bytes)))
        }
        _ => plain,
    }
}
