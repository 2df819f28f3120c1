//! Conversion webhooks: builds the ConversionReview request and validates the response. A webhook
//! may change everything except metadata, where it may change only labels and annotations.
//!
//! Rules and messages follow
//! `apiextensions-apiserver/pkg/apiserver/conversion/webhook_converter.go`.

use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use stoa_manifests::codec;
use stoa_manifests::names;

use crate::object::go_type;
use crate::registry::ResourceDescriptor;
use crate::status::StatusError;
use crate::{metadata, partial, partial_structs};

/// The webhook timeout in seconds, as in Kubernetes.
pub const TIMEOUT_S: u64 = 30;

/// Identifies a conversion: a hash of webhook, target version and object.
pub type ConversionKey = [u8; 32];

/// A pending conversion of one object.
#[derive(Clone, Debug)]
pub struct PendingConversion {
    /// See [`ConversionKey`].
    pub key: ConversionKey,
    /// The object's resource.
    pub resource: Arc<ResourceDescriptor>,
    /// The target version, with its group.
    pub to: String,
    /// The object.
    pub object: Value,
}

impl PendingConversion {
    /// Creates the conversion of an object to a version.
    #[must_use]
    pub fn new(resource: &Arc<ResourceDescriptor>, to: &str, object: &Value) -> Self {
        let url = resource.webhook().map_or("", |webhook| &webhook.url);
        let hash = Sha256::new()
            .chain_update(url.len().to_be_bytes())
            .chain_update(url)
            .chain_update(to.len().to_be_bytes())
            .chain_update(to)
            .chain_update(object.to_string());
        Self {
            key: hash.finalize().into(),
            resource: Arc::clone(resource),
            to: to.to_owned(),
            object: object.clone(),
        }
    }
}

/// Builds the ConversionReview request for these objects.
#[must_use]
pub fn review(objects: &[Value], to: &str, uid: &str) -> Value {
    json!({
        "kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1",
        "request": {"uid": uid, "desiredAPIVersion": to, "objects": objects},
    })
}

/// The failure of a conversion, worded as in Kubernetes: a 500 without a reason.
#[must_use]
pub fn conversion_error(object: &Value, what: &str) -> StatusError {
    StatusError::bare_500(&format!(
        "conversion webhook for {} {what}",
        gvk_text(object)
    ))
}

/// Formats an object's group, version and kind: `example.com/v1, Kind=Foo`.
fn gvk_text(object: &Value) -> String {
    let word = |field: &str| object[field].as_str().unwrap_or_default();
    format!("{}, Kind={}", word("apiVersion"), word("kind"))
}

/// Parses the webhook's response and validates each converted object.
///
/// # Errors
/// 500 with what is wrong with the response.
pub fn parse_response(
    bytes: &[u8],
    uid: &str,
    sent: &[Value],
    to: &str,
) -> Result<Vec<Value>, StatusError> {
    let Some(first) = sent.first() else {
        return Ok(Vec::new());
    };
    let converted = converted_objects(bytes, uid)
        .map_err(|problem| conversion_error(first, &format!("failed: {problem}")))?;
    if converted.len() != sent.len() {
        let found = converted.len();
        let expected = sent.len();
        let text = format!("returned {found} objects, expected {expected}");
        return Err(conversion_error(first, &text));
    }
    let pairs = sent.iter().zip(converted).enumerate();
    pairs
        .map(|(n, (before, after))| validate_converted(n, before, after, to))
        .collect()
}

partial_structs! {
    struct ConversionReviewFields<'a> {
        api_version: &'a str,
        kind: &'a str,
        response: Option<ConversionResponseFields<'a>>,
    }

    struct ConversionResponseFields<'a> {
        uid: &'a str,
        result: ConversionResultFields,
        converted_objects: Vec<Value>,
    }

    struct ConversionResultFields {
        status: String,
        message: String,
    }
}

fn converted_objects(bytes: &[u8], uid: &str) -> Result<Vec<Value>, String> {
    let review: Value = codec::from_slice(bytes)
        .map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?;
    let review: ConversionReviewFields<'_> = partial::read(&review);
    let found = (review.api_version, review.kind);
    if found.0 != "apiextensions.k8s.io/v1" || found.1 != "ConversionReview" {
        return Err(format!(
            "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got {}, Kind={}",
            found.0, found.1
        ));
    }
    let response = review.response.ok_or("no response provided")?;
    let echoed = response.uid;
    if echoed != uid {
        return Err(format!("expected response.uid={uid:?}, got {echoed:?}"));
    }
    let ConversionResultFields { status, message } = response.result;
    if status != "Success" {
        let plain = format!("response.result.status was '{status}', not 'Success'");
        return Err(if message.is_empty() { plain } else { message });
    }
    Ok(response.converted_objects)
}

fn validate_converted(
    n: usize,
    before: &Value,
    mut after: Value,
    to: &str,
) -> Result<Value, StatusError> {
    let word = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let wrong = |what: &str, expected: &str, found: &str| {
        let text = format!(
            "returned invalid object at index {n}: invalid {what} (expected {expected}, received {found})"
        );
        Err(conversion_error(before, &text))
    };
    let version = word(&after, "apiVersion");
    let kind = word(&after, "kind");
    if version != to {
        return wrong("groupVersion", to, &version);
    }
    if kind != word(before, "kind") {
        return wrong("kind", &word(before, "kind"), &kind);
    }
    ensure_same_identity(before, &after).map_err(|problem| {
        conversion_error(before, &format!("returned invalid object: {problem}"))
    })?;
    restore_metadata(before, &mut after).map_err(|problem| {
        conversion_error(before, &format!("returned invalid metadata: {problem}"))
    })?;
    crate::body::normalize_numbers(&mut after);
    Ok(after)
}

/// Checks that name, namespace and uid are unchanged.
fn ensure_same_identity(before: &Value, after: &Value) -> Result<(), String> {
    for (field, what) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        let was = metadata::text(before, field);
        let is = metadata::text(after, field);
        if was != is {
            return Err(format!("must have the same {what}: {was} != {is}"));
        }
    }
    Ok(())
}

/// Restores the metadata, except labels and annotations.
fn restore_metadata(before: &Value, after: &mut Value) -> Result<(), String> {
    let found = after.get_mut("metadata").map(Value::take);
    let mut found = found.ok_or("missing metadata in converted object")?;
    if !found.is_object() {
        let kind = go_type(&found);
        return Err(format!(
            "invalid metadata of type {kind} in converted object"
        ));
    }
    let mut metadata = before["metadata"].clone();
    for field in ["labels", "annotations"] {
        let is = found[field].take();
        if is != metadata[field] {
            validate_string_map(field, &is)?;
        }
        match metadata.as_object_mut() {
            Some(map) if is.is_null() => _ = map.remove(field),
            Some(map) => _ = map.insert(field.to_owned(), is),
            None => {}
        }
    }
    after["metadata"] = metadata;
    Ok(())
}

fn validate_string_map(field: &str, entries: &Value) -> Result<(), String> {
    let entries = match entries {
        Value::Null => return Ok(()),
        Value::Object(entries) => entries,
        other @ (Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_)) => {
            let kind = go_type(other);
            return Err(format!(
                "invalid metadata.{field} of type {kind} in converted object"
            ));
        }
    };
    let mut problems = Vec::new();
    for (key, value) in entries {
        let Some(text) = value.as_str() else {
            let kind = go_type(value);
            return Err(format!(
                "metadata.{field}[{key}] must be a string, but is {kind} in converted object"
            ));
        };
        // Kubernetes misspells this path too.
        let path = if field == "labels" {
            "metadata.labels"
        } else {
            "metadata.annotation"
        };
        let wrong =
            |value: &str, problem: String| format!("{path}: Invalid value: {value:?}: {problem}");
        // Annotation keys may contain upper-case letters anywhere.
        let compared = match field {
            "labels" => key.clone(),
            _ => key.to_lowercase(),
        };
        problems.extend(names::label_key(&compared).map(|problem| wrong(key, problem)));
        if field == "labels" {
            problems.extend(names::label_value(text).map(|problem| wrong(text, problem)));
        }
    }
    match problems.as_slice() {
        [] => Ok(()),
        [one] => Err(one.clone()),
        all => Err(format!("[{}]", all.join(", "))),
    }
}

#[cfg(test)]
mod tests;
