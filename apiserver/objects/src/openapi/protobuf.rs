//! Encodes an OpenAPI v2 document as gnostic's `openapi.v2.Document`, which is the form that client-go reads.

use serde_json::Value;

/// The wire type of strings and messages.
const WIRE_TYPE_LEN: usize = 2;

// Field numbers in gnostic's `OpenAPIv2.proto`, named by message and field.
const DOCUMENT_SWAGGER: usize = 1;
const DOCUMENT_INFO: usize = 2;
const DOCUMENT_PATHS: usize = 8;
const DOCUMENT_DEFINITIONS: usize = 9;
const SCHEMA_REF: usize = 1;
const SCHEMA_FORMAT: usize = 2;
const SCHEMA_DESCRIPTION: usize = 4;
const SCHEMA_ADDITIONAL_PROPERTIES: usize = 21;
const SCHEMA_TYPE: usize = 22;
const SCHEMA_ITEMS: usize = 23;
const SCHEMA_PROPERTIES: usize = 25;
const SCHEMA_VENDOR_EXTENSION: usize = 31;
const ANY_YAML: usize = 2;
const NAMED_NAME: usize = 1;
const NAMED_VALUE: usize = 2;

/// The content of a message that only wraps a schema or a list, such as `TypeItem` or `Properties`.
const WRAPPED: usize = 1;

/// A protobuf message that is being written. All its fields are strings or messages.
#[derive(Default)]
struct GnosticMessage(Vec<u8>);

impl GnosticMessage {
    fn with(mut self, field: usize, content: impl AsRef<[u8]>) -> Self {
        for mut number in [field << 3 | WIRE_TYPE_LEN, content.as_ref().len()] {
            while number >= 0x80 {
                self.0.push(number as u8 | 0x80);
                number >>= 7;
            }
            self.0.push(number as u8);
        }
        self.0.extend(content.as_ref());
        self
    }
}

fn single(field: usize, content: impl AsRef<[u8]>) -> Vec<u8> {
    GnosticMessage::default().with(field, content).0
}

fn named(name: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    GnosticMessage::default()
        .with(NAMED_NAME, name)
        .with(NAMED_VALUE, value)
        .0
}

/// Encodes the result of [`super::v2_document`].
#[must_use]
pub fn encode_v2(document: &Value) -> Vec<u8> {
    let message = GnosticMessage::default()
        .with(DOCUMENT_SWAGGER, "2.0")
        .with(DOCUMENT_INFO, named("Stoa", "v1"));
    message
        .with(DOCUMENT_PATHS, "")
        .with(
            DOCUMENT_DEFINITIONS,
            named_schemas(&document["definitions"]),
        )
        .0
}

fn named_schemas(all: &Value) -> Vec<u8> {
    let all = all.as_object().into_iter().flatten();
    all.flat_map(|(name, value)| single(WRAPPED, named(name, schema(value))))
        .collect()
}

/// Keywords that only constrain values are left out, and so is `required`: a client would demand fields for which
/// the server has defaults.
fn schema(node: &Value) -> Vec<u8> {
    let mut message = GnosticMessage::default();
    for (keyword, value) in node.as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        message = match &**keyword {
            "$ref" => message.with(SCHEMA_REF, text),
            "format" => message.with(SCHEMA_FORMAT, text),
            "description" => message.with(SCHEMA_DESCRIPTION, text),
            "additionalProperties" if value.is_object() => {
                message.with(SCHEMA_ADDITIONAL_PROPERTIES, single(WRAPPED, schema(value)))
            }
            // A client rejects the whole document for an array without items.
            "type" if text != "array" || node["items"].is_object() => {
                message.with(SCHEMA_TYPE, single(WRAPPED, text))
            }
            "items" => message.with(SCHEMA_ITEMS, single(WRAPPED, schema(value))),
            "properties" => message.with(SCHEMA_PROPERTIES, named_schemas(value)),
            // The value is YAML, of which JSON is a subset.
            _ if keyword.starts_with("x-") => message.with(
                SCHEMA_VENDOR_EXTENSION,
                named(keyword, single(ANY_YAML, value.to_string())),
            ),
            _ => message,
        };
    }
    message.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_schema_has_gnostics_field_numbers() {
        let list =
            json!({"type": "array", "items": {"type": "string"}, "required": ["a"], "minItems": 1});
        assert_eq!(schema(&list).len(), 26);
        assert_eq!(schema(&list["items"]), b"\xb2\x01\x08\x0a\x06string");
        assert_eq!(schema(&json!({"type": "array"})), b"");
        assert_eq!(
            schema(&json!({"x-a": 1})),
            b"\xfa\x01\x0a\x0a\x03x-a\x12\x03\x12\x011"
        );
    }
}
