//! Encodes an OpenAPI v2 document as gnostic's `openapi.v2.Document`, which is the form that client-go reads.

use serde_json::Value;

/// A protobuf message that is being written. All its fields are strings or messages.
#[derive(Default)]
struct GnosticMessage(Vec<u8>);

impl GnosticMessage {
    fn with(mut self, field: usize, content: impl AsRef<[u8]>) -> Self {
        for mut number in [field << 3 | 2, content.as_ref().len()] {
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
    GnosticMessage::default().with(1, name).with(2, value).0
}

/// Encodes the result of [`super::v2_document`].
#[must_use]
pub fn encode_v2(document: &Value) -> Vec<u8> {
    let message = GnosticMessage::default()
        .with(1, "2.0")
        .with(2, named("Stoa", "v1"));
    message
        .with(8, "")
        .with(9, named_schemas(&document["definitions"]))
        .0
}

fn named_schemas(all: &Value) -> Vec<u8> {
    let all = all.as_object().into_iter().flatten();
    all.flat_map(|(name, value)| single(1, named(name, schema(value))))
        .collect()
}

/// Keywords that only constrain values are left out, and so is `required`: a client would demand fields for which
/// the server has defaults.
fn schema(node: &Value) -> Vec<u8> {
    let mut message = GnosticMessage::default();
    for (keyword, value) in node.as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        message = match &**keyword {
            "$ref" => message.with(1, text),
            "format" => message.with(2, text),
            "description" => message.with(4, text),
            "additionalProperties" if value.is_object() => {
                message.with(21, single(1, schema(value)))
            }
            // A client rejects the whole document for an array without items.
            "type" if text != "array" || node["items"].is_object() => {
                message.with(22, single(1, text))
            }
            "items" => message.with(23, single(1, schema(value))),
            "properties" => message.with(25, named_schemas(value)),
            // The value is YAML, of which JSON is a subset.
            _ if keyword.starts_with("x-") => {
                message.with(31, named(keyword, single(2, value.to_string())))
            }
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
