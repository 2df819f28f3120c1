//! ConfigMap and Secret: keys, encodings, `stringData`, `immutable`.

use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use base64::{Engine as _, alphabet};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Map, Value, json};
use stoa_manifests::names;
use stoa_manifests::schema::FieldErrorReason;
use stoa_manifests::validate::base64 as rules;
use stoa_manifests::value_budget::DATA_BYTES_MAX;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};

use crate::draft::DraftObject;
use crate::kinds::{ResourceStrategy, id_of};

/// It works on the JSON, because decoding would copy all data.
pub(super) const CONFIG_MAP: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| reencode(object.json_mut(), "binaryData", "ConfigMap"),
    validate: check,
    ..ResourceStrategy::new(id_of::<ConfigMap>())
};

/// It works on the JSON, because a decoder's errors may contain values.
pub(super) const SECRET: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| {
        fold_string_data(object.json_mut())?;
        reencode(object.json_mut(), "data", "Secret")
    },
    validate: check,
    on_remove: super::secret::token::remove_reference,
    is_confidential: true,
    ..ResourceStrategy::new(id_of::<Secret>())
};

/// Go ignores the unused bits of the last character, so they may be anything.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

fn is_empty(data: &Value) -> bool {
    data.is_null() || data.as_object().is_some_and(Map::is_empty)
}

/// Drops empty data and rewrites all base64 in canonical form, as Go does by decoding and re-encoding it.
fn reencode(object: &mut Value, field: &str, kind: &str) -> Result<(), StatusError> {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, value| name == "metadata" || !is_empty(value));
    }
    let fields = object.get_mut(field).and_then(Value::as_object_mut);
    let mut wrong = Vec::new();
    for (key, value) in fields.into_iter().flatten() {
        let Some(text) = value.as_str() else { continue };
        let bytes = match rules::validation_error(text) {
            None => LENIENT.decode(rules::strip_line_breaks(text)).ok(),
            Some(problem) => {
                wrong.push(format!("{field}[{key}]: {problem}"));
                continue;
            }
        };
        // Anything that passed the check above decodes.
        if let Some(usual) = bytes.map(|bytes| STANDARD.encode(bytes))
            && usual != text
        {
            *value = usual.into();
        }
    }
    if wrong.is_empty() {
        return Ok(());
    }
    Err(StatusError::undecodable(kind, "v1", &wrong.join(", ")))
}

/// Moves `stringData` into `data` and fills in the type.
fn fold_string_data(object: &mut Value) -> Result<(), StatusError> {
    let Some(map) = object.as_object_mut() else {
        return Ok(());
    };
    if !map.get("type").is_some_and(Value::is_string) {
        map.insert("type".into(), "Opaque".into());
    }
    let Some(plain) = map.remove("stringData").filter(|value| !value.is_null()) else {
        return Ok(());
    };
    let Value::Object(plain) = plain else {
        return Err(StatusError::bad_request(
            "stringData must be a map of strings",
        ));
    };
    let data = map.entry("data").or_insert_with(|| json!({}));
    if data.is_null() {
        *data = json!({});
    }
    for (key, value) in plain {
        let text = value.as_str().ok_or_else(|| {
            let text = format!("stringData[{key}] must be a string: put it in quotes");
            StatusError::bad_request(text)
        })?;
        if let Some(data) = data.as_object_mut() {
            data.insert(key, STANDARD.encode(text).into());
        }
    }
    Ok(())
}

/// Checks keys, encodings and immutability.
fn check(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let secret = resource.is::<Secret>();
    let mut bytes = 0;
    for (field, encoded) in [("data", secret), ("binaryData", true)] {
        for (key, value) in object
            .get(field)
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            let path = format!("{field}[{key}]");
            if let Some(problem) = names::data_key(key) {
                causes.push(StatusCause::invalid(
                    path.clone(),
                    &key.as_str().into(),
                    &problem,
                ));
            }
            if field == "data" && object["binaryData"].get(key).is_some() {
                const TEXT: &str = "duplicate of key present in binaryData";
                causes.push(StatusCause::invalid(
                    path.clone(),
                    &key.as_str().into(),
                    TEXT,
                ));
            }
            let text = value.as_str().unwrap_or_default();
            // Base64 encodes three bytes as four.
            bytes += if encoded {
                text.len() / 4 * 3
            } else {
                text.len()
            };
            if encoded && STANDARD.decode(text).is_err() {
                causes.push(StatusCause::invalid_because(path, "must be base64 encoded"));
            }
        }
    }
    if bytes > DATA_BYTES_MAX {
        let field = if secret { "data" } else { "" };
        let text = format!("Too long: may not be more than {DATA_BYTES_MAX} bytes");
        causes.push(StatusCause::new(field, FieldErrorReason::TooLong, text));
    }
    if secret {
        causes.extend(super::secret::check(object));
    }
    if let Some(old) = old {
        causes.extend(check_immutable(object, old));
    }
    causes
}

fn check_immutable(object: &Value, old: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    if old.get("type") != object.get("type") {
        causes.push(StatusCause::invalid(
            "type",
            &object["type"],
            "field is immutable",
        ));
    }
    if old.get("immutable") == Some(&Value::Bool(true)) {
        for field in ["data", "binaryData", "immutable"] {
            if old.get(field).filter(|it| !is_empty(it)) != object.get(field) {
                const TEXT: &str = "field is immutable when `immutable` is set";
                causes.push(StatusCause::forbidden(field, TEXT));
            }
        }
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn kind(object: &Value) -> &str {
        object["kind"].as_str().unwrap_or("ConfigMap")
    }

    fn complete(object: &mut Value) -> Result<(), StatusError> {
        *object = testing::prepared(kind(object), object.clone(), None)?;
        Ok(())
    }

    fn check(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
        testing::causes(kind(object), object, old)
    }

    #[test]
    fn string_data_is_encoded() {
        let mut secret = json!({"kind": "Secret", "stringData": {"a": "b"}, "data": {"c": "ZA=="}});
        complete(&mut secret).unwrap();
        assert_eq!(
            secret,
            json!({"kind": "Secret", "type": "Opaque", "data": {"a": "Yg==", "c": "ZA=="}})
        );
        assert!(check(&secret, None).is_empty());
        let bad = json!({"kind": "Secret", "data": {"a/b": "?"}});
        assert_eq!(check(&bad, None).len(), 2);
        let sealed = json!({"data": {"a": "b"}, "immutable": true});
        assert_eq!(
            check(&json!({"data": {}, "immutable": true}), Some(&sealed)).len(),
            1
        );
    }

    #[test]
    fn base64_is_decoded_as_in_go() {
        let long = "c2VjcmV0IHZhbHVl";
        let secret = |data: Value| json!({"kind": "Secret", "type": "Opaque", "data": data});
        for (given, kept) in [
            ("c2Vjcm\nV0IHZh\r\nbHVl\n", long),
            (long, long),
            ("Zh==", "Zg=="),
            ("", ""),
        ] {
            let mut object = secret(json!({"k": given}));
            complete(&mut object).unwrap();
            assert_eq!(object, secret(json!({"k": kept})), "{given:?}");
        }
        let mut binary =
            json!({"kind": "ConfigMap", "binaryData": {"k": "Zg\n=="}, "data": {"t": "a b"}});
        complete(&mut binary).unwrap();
        assert_eq!(binary["binaryData"]["k"], "Zg==");
        let mut bad = secret(json!({"a": "pass word", "b": "Zg==", "c": "hunter2!"}));
        let failure = complete(&mut bad).unwrap_err();
        assert_eq!(failure.code(), 400);
        let reported = failure.message();
        assert!(
            reported.contains("data[a]: illegal base64 data at input byte 4"),
            "{reported}"
        );
        assert!(
            reported.contains("data[c]: illegal base64 data at input byte 7"),
            "{reported}"
        );
        assert!(
            !reported.contains("pass") && !reported.contains("hunter"),
            "{reported}"
        );
    }

    #[test]
    fn null_data_is_empty_and_non_string_values_are_rejected() {
        let mut secret = json!({"kind": "Secret", "data": null, "stringData": {"a": "b"}});
        complete(&mut secret).unwrap();
        assert_eq!(secret["data"], json!({"a": "Yg=="}));
        let mut wrong = json!({"kind": "Secret", "stringData": {"pin": 1234}});
        let failure = complete(&mut wrong).unwrap_err();
        assert!(
            !failure.message().contains("1234") && failure.message().contains("stringData[pin]")
        );
    }
}
