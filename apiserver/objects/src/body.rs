//! Parses request bodies (JSON, YAML or protobuf) to a value, and records duplicate fields.

use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};
use stoa_manifests::codec;
use stoa_manifests::decode;
use stoa_manifests::schema::LazyFieldPath;
use stoa_manifests::value_budget::{self, PROBLEMS_MAX, VALUES_MAX, ValueBudget};

use crate::protobuf;
use crate::status::StatusError;

/// The media type of a request body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BodyMediaType {
    /// `application/json`, and the default without a `content-type`.
    #[default]
    Json,
    /// `application/yaml`.
    Yaml,
    /// `application/json-patch+json`.
    JsonPatch,
    /// `application/merge-patch+json`.
    MergePatch,
    /// `application/strategic-merge-patch+json`.
    StrategicMerge,
    /// `application/vnd.stoa.three-way-merge+json`: a manifest, to merge as `kubectl apply` does.
    ThreeWayMerge,
    /// `application/apply-patch+yaml`.
    Apply,
    /// `application/vnd.kubernetes.protobuf`.
    Protobuf,
}

/// An unparsed request body.
#[derive(Clone, Debug, Default)]
pub struct RawBody {
    /// The bytes.
    pub bytes: Bytes,
    /// Their format.
    pub media: BodyMediaType,
}

/// A parsed request body.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ParsedBody {
    /// The value. For duplicate fields the last one wins.
    pub value: Value,
    /// Paths of duplicate fields.
    pub duplicates: Vec<String>,
}

impl ParsedBody {
    /// Wraps a value that the server generated, which has no duplicates.
    #[must_use]
    pub fn from_value(value: Value) -> Self {
        Self {
            value,
            duplicates: Vec::new(),
        }
    }
}

/// Parses a body. An empty one is `null`.
///
/// # Errors
/// 400 with the line and column of the syntax error, 413 for too many values.
pub fn parse(body: &RawBody) -> Result<ParsedBody, StatusError> {
    parse_within(body, VALUES_MAX)
}

/// Like [`parse`], for a body that may have `values_max` values.
///
/// # Errors
/// As for [`parse`].
pub fn parse_within(body: &RawBody, values_max: usize) -> Result<ParsedBody, StatusError> {
    if body.bytes.is_empty() {
        return Ok(ParsedBody::default());
    }
    match body.media {
        BodyMediaType::Json
        | BodyMediaType::JsonPatch
        | BodyMediaType::MergePatch
        | BodyMediaType::StrategicMerge
        | BodyMediaType::ThreeWayMerge => parse_json(&body.bytes, values_max),
        BodyMediaType::Yaml | BodyMediaType::Apply => parse_yaml(&body.bytes, values_max),
        BodyMediaType::Protobuf => protobuf::decode(&body.bytes).map(ParsedBody::from_value),
    }
}

/// Deserialises a body into `T`. The body must be an object, because serde would also accept a list
/// for a struct.
///
/// # Errors
/// 400 with the invalid field.
pub fn deserialize<T: serde::de::DeserializeOwned>(
    value: &Value,
    what: &str,
) -> Result<T, StatusError> {
    if !value.is_object() {
        return Err(StatusError::bad_request(format!(
            "{what} must be an object"
        )));
    }
    codec::from_value(value)
        .map_err(|error| StatusError::bad_request(format!("{what} cannot be decoded: {error}")))
}

/// Writes each whole number without a fraction, as Go does. It cannot decode `50.0` into an integer.
pub fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Number(number) => {
            if number.is_f64()
                && let Some(float) = number.as_f64()
                && float.fract() == 0.0
                && float.abs() < i64::MAX as f64
            {
                *number = (float as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Object(fields) => fields.values_mut().for_each(normalize_numbers),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

/// Checks a JSON body before it is decoded.
///
/// # Errors
/// 413 if it has more than `values_max` values.
pub fn check_values(json: &[u8], values_max: usize) -> Result<(), StatusError> {
    value_budget::check_json(json, values_max)
        .map_err(|error| StatusError::too_many_values("the body", error))
}

/// Parses JSON. serde_json bounds the depth at 128.
fn parse_json(bytes: &[u8], values_max: usize) -> Result<ParsedBody, StatusError> {
    let mut duplicates = Vec::new();
    let text = stoa_manifests::text::decode(bytes)
        .map_err(|error| StatusError::bad_request(format!("the body, {error}")))?;
    check_values(text.as_bytes(), values_max)?;
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let seed = DuplicateKeyVisitor {
        path: LazyFieldPath::Root(""),
        duplicates: &mut duplicates,
    };
    let parsed = seed.deserialize(&mut deserializer);
    let value = parsed.and_then(|value| deserializer.end().map(|()| value));
    match value {
        Ok(value) => Ok(ParsedBody { value, duplicates }),
        Err(error) => {
            let text = format!("the body is not valid json: {error}");
            Err(StatusError::bad_request(text))
        }
    }
}

/// Parses one YAML document, as the CLI does. JSON is tried first, because most clients send it as
/// YAML and it parses faster.
fn parse_yaml(bytes: &[u8], values_max: usize) -> Result<ParsedBody, StatusError> {
    if bytes.trim_ascii_start().starts_with(b"{")
        && let Ok(input) = parse_json(bytes, values_max)
        && input.duplicates.is_empty()
    {
        return Ok(input);
    }
    let mut budget = ValueBudget::for_yaml(bytes, values_max);
    let parsed = decode::parse_within(bytes, &mut budget);
    budget.charge(0).map_err(|error| {
        StatusError::too_many_values("the body, with its aliases expanded,", error)
    })?;
    parsed.map(ParsedBody::from_value).map_err(|problem| {
        let decode::ManifestProblem {
            line,
            path,
            message,
            ..
        } = problem;
        // Clients look for the line directly before the message, as Kubernetes writes it.
        let at = if path.is_empty() { "" } else { " at " };
        StatusError::bad_request(format!("the body{at}{path}, line {line}: {message}"))
    })
}

/// A serde visitor that builds a value and records the paths of duplicate keys.
struct DuplicateKeyVisitor<'a> {
    path: LazyFieldPath<'a>,
    duplicates: &'a mut Vec<String>,
}

impl<'de> DeserializeSeed<'de> for DuplicateKeyVisitor<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for DuplicateKeyVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        let number = Number::from_f64(value).map(Value::Number);
        number.ok_or_else(|| E::custom("a number is out of range"))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            let seed = DuplicateKeyVisitor {
                path: LazyFieldPath::Element(&self.path, list.len()),
                duplicates: &mut *self.duplicates,
            };
            match access.next_element_seed(seed)? {
                Some(value) => list.push(value),
                None => return Ok(list.into()),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = access.next_key::<String>()? {
            let entry = map.entry(key);
            let path = LazyFieldPath::Field(&self.path, entry.key());
            if matches!(entry, Entry::Occupied(_)) && self.duplicates.len() < PROBLEMS_MAX {
                self.duplicates.push(path.to_string());
            }
            let seed = DuplicateKeyVisitor {
                path,
                duplicates: &mut *self.duplicates,
            };
            let value = access.next_value_seed(seed)?;
            *entry.or_insert(Value::Null) = value;
        }
        Ok(map.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(text: &'static [u8], media: BodyMediaType) -> Result<ParsedBody, StatusError> {
        parse(&RawBody {
            bytes: Bytes::from_static(text),
            media,
        })
    }

    #[test]
    fn duplicate_fields_are_recorded() {
        let input = read(br#"{"a":{"b":1,"b":[{"c":1,"c":2}]}}"#, BodyMediaType::Json).unwrap();
        assert_eq!(input.value, json!({"a": {"b": [{"c": 2}]}}));
        assert_eq!(input.duplicates, ["a.b", "a.b[0].c"]);
        assert_eq!(
            read(b"a: {b: 1}", BodyMediaType::Yaml).unwrap().value,
            json!({"a": {"b": 1}})
        );
        assert_eq!(
            read(b"y: [yes, on, 0.5]", BodyMediaType::Yaml)
                .unwrap()
                .value,
            json!({"y": ["yes", "on", 0.5]})
        );
        assert_eq!(read(b"", BodyMediaType::Json).unwrap().value, Value::Null);
    }

    #[test]
    fn all_text_encodings_are_accepted() {
        let wide = |text: &str| -> &'static [u8] {
            let units = text.encode_utf16().flat_map(u16::to_le_bytes);
            Box::leak(units.collect::<Vec<u8>>().into_boxed_slice())
        };
        let json = "{\"a\": \"ü\"}\r\n";
        let marked = format!("\u{feff}{json}");
        for media in [
            BodyMediaType::Json,
            BodyMediaType::Yaml,
            BodyMediaType::Apply,
            BodyMediaType::MergePatch,
        ] {
            for text in [
                "{\"a\": \"ü\"}".as_bytes(),
                b"\xef\xbb\xbf{\"a\": \"\xc3\xbc\"}\n",
                wide(&marked),
            ] {
                assert_eq!(
                    read(text, media).unwrap().value,
                    json!({"a": "ü"}),
                    "{media:?}"
                );
            }
        }
        let yaml = b"a: b\rc: |\r  d\r  e\r";
        assert_eq!(
            read(yaml, BodyMediaType::Yaml).unwrap().value,
            json!({"a": "b", "c": "d\ne\n"})
        );
    }

    #[test]
    fn errors_give_the_position_but_no_secret_value() {
        for (text, reported) in [
            (
                &b"a: 1\nb: 2\na: 3\n"[..],
                "the body at a, line 3: key \"a\" already set in map",
            ),
            (
                b"a: 1\n---\na: 2\n",
                "the body, line 2: a second document starts here, but only one is expected",
            ),
            (
                b"{\"a\": 1, \"a\": 2}",
                "the body at a, line 1: key \"a\" already set in map",
            ),
            (
                b"kind: Secret\nstringData: {p: *hunter2}\n",
                "the body at stringData.p, line 2: refers to an undefined anchor; quote \
                 it if it is a string",
            ),
        ] {
            assert_eq!(
                read(text, BodyMediaType::Yaml).unwrap_err().message(),
                reported
            );
        }
    }

    #[test]
    fn garbage_is_refused() {
        let deep: &'static [u8] = Box::leak(vec![b'['; 100_000].into_boxed_slice());
        for text in [&b"{"[..], b"{}x", b"\xff", b"1e999", deep] {
            assert_eq!(read(text, BodyMediaType::Json).unwrap_err().code(), 400);
        }
        for text in [&b"a: [b"[..], b"\xff", b"a: b: c", deep] {
            assert_eq!(read(text, BodyMediaType::Yaml).unwrap_err().code(), 400);
        }
    }
}
