//! Decodes `[]byte` fields in JSON as Go does: a Base64 string, in which line breaks are ignored,
//! or a list of numbers, as kube-rs writes. Null is empty, also in any list or map, where Helm
//! renders it for a value that is not set.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use serde_json::Value;

/// Go ignores trailing bits.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Decodes a field.
///
/// # Errors
/// A message that does not contain the value.
pub fn decode(value: &Value) -> Result<Vec<u8>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => {
            let kept: String;
            let text = if text.contains(['\r', '\n']) {
                kept = text.replace(['\r', '\n'], "");
                &kept
            } else {
                text
            };
            LENIENT.decode(text).map_err(|error| error.to_string())
        }
        Value::Array(items) => {
            let byte = |item: &Value| item.as_u64().and_then(|byte| u8::try_from(byte).ok());
            let bytes: Option<Vec<u8>> = items.iter().map(byte).collect();
            bytes.ok_or_else(|| "an item of the list is not a byte".to_owned())
        }
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => {
            Err("must be a base64-encoded string".to_owned())
        }
    }
}

/// Rewrites all fields with `format: byte` as Go would encode them. Invalid values are left for
/// validation to reject.
pub fn normalize(schema: &Value, value: &mut Value) {
    if is_bytes(schema) {
        if matches!(value, Value::String(_) | Value::Array(_))
            && let Ok(bytes) = decode(value)
        {
            *value = STANDARD.encode(bytes).into();
        }
        return;
    }
    match value {
        Value::Object(fields) => {
            let known = schema.get("properties");
            let rest = schema.get("additionalProperties");
            for (name, inner) in fields {
                match (known.and_then(|all| all.get(name)), rest) {
                    (Some(schema), _) => normalize(schema, inner),
                    (None, Some(rest)) => normalize_element(rest, inner),
                    (None, None) => {}
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = schema.get("items") {
                items
                    .iter_mut()
                    .for_each(|item| normalize_element(schema, item));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Replaces a null in a list or map with the zero value of its type.
fn normalize_element(schema: &Value, value: &mut Value) {
    if value.is_null() {
        *value = match schema["type"].as_str() {
            // In a list or map, only a quantity has this flag.
            _ if schema["x-kubernetes-int-or-string"] == true => "0".into(),
            Some("string") => "".into(),
            Some("integer") => 0.into(),
            Some("object") => serde_json::json!({}),
            _ => return,
        };
    }
    normalize(schema, value);
}

fn is_bytes(schema: &Value) -> bool {
    schema.get("format").and_then(Value::as_str) == Some("byte")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn all_byte_field_encodings_are_decoded() {
        for (value, expected) in [
            (json!(null), Some(&b""[..])),
            (json!(""), Some(b"")),
            (json!("YWI="), Some(b"ab")),
            (json!("YW\r\nI=\n"), Some(b"ab")),
            (json!("YWJ="), Some(b"ab")),
            (json!([97, 98]), Some(b"ab")),
            (json!([]), Some(b"")),
            (json!("YWI"), None),
            (json!("YW I="), None),
            (json!([256]), None),
            (json!([-1]), None),
            (json!(["a"]), None),
            (json!(5), None),
        ] {
            assert_eq!(decode(&value).ok().as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn fields_are_written_as_go_writes_them() {
        let schema = json!({"properties": {
            "data": {"additionalProperties": {"type": "string", "format": "byte"}},
            "hooks": {"items": {"properties": {"ca": {"format": "byte"}, "name": {"type": "string"}}}},
        }});
        let mut object = json!({"data": {"a": "YW\nI=", "b": "?", "c": null}, "hooks": [{"ca": [97], "name": "x\n"}], "x": [1]});
        normalize(&schema, &mut object);
        let expected = json!({"data": {"a": "YWI=", "b": "?", "c": ""}, "hooks": [{"ca": "YQ==", "name": "x\n"}], "x": [1]});
        assert_eq!(object, expected);
    }
}
