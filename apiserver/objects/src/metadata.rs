//! ObjectMeta: decoding, validation, and the fields that only the server writes.

use jiff::Timestamp;
use serde_json::{Map, Value, json};
use stoa_manifests::names;
use stoa_manifests::schema::FieldErrorReason;
use stoa_manifests::value_budget::PROBLEMS_MAX;

use crate::status::{StatusCause, StatusError};

/// Fields of ObjectMeta and the JSON type of each.
const FIELDS: [(&str, MetadataFieldType); 15] = [
    ("annotations", MetadataFieldType::StringMap),
    ("creationTimestamp", MetadataFieldType::Text),
    ("deletionGracePeriodSeconds", MetadataFieldType::Integer),
    ("deletionTimestamp", MetadataFieldType::Text),
    ("finalizers", MetadataFieldType::List),
    ("generateName", MetadataFieldType::Text),
    ("generation", MetadataFieldType::Integer),
    ("labels", MetadataFieldType::StringMap),
    ("managedFields", MetadataFieldType::List),
    ("name", MetadataFieldType::Text),
    ("namespace", MetadataFieldType::Text),
    ("ownerReferences", MetadataFieldType::List),
    ("resourceVersion", MetadataFieldType::Text),
    ("selfLink", MetadataFieldType::Text),
    ("uid", MetadataFieldType::Text),
];

/// The annotation in which client-side apply stores the applied configuration.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

#[derive(Clone, Copy)]
enum MetadataFieldType {
    Text,
    Integer,
    List,
    StringMap,
}

/// A string field of metadata; empty when absent.
#[must_use]
pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object
        .get("metadata")
        .and_then(|m| m.get(field))
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// True after the object's deletion was requested.
#[must_use]
pub fn is_deleting(object: &Value) -> bool {
    !text(object, "deletionTimestamp").is_empty()
}

/// The finalizers.
#[must_use]
pub fn finalizers(object: &Value) -> Vec<String> {
    let list = object
        .pointer("/metadata/finalizers")
        .and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .filter_map(|f| f.as_str().map(String::from))
        .collect()
}

/// Sets the finalizers. An empty list removes the field.
pub fn set_finalizers(object: &mut Value, finalizers: &[String]) {
    if finalizers.is_empty() {
        map_mut(object).remove("finalizers");
    } else {
        map_mut(object).insert("finalizers".into(), finalizers.into());
    }
}

/// Adds a finalizer, unless the object has it.
pub fn ensure_finalizer(object: &mut Value, finalizer: &str) {
    let mut all = finalizers(object);
    if !all.iter().any(|own| own == finalizer) {
        all.push(finalizer.to_owned());
        set_finalizers(object, &all);
    }
}

/// Returns an object's metadata, first setting it to an empty map if it is not a map.
pub fn map_mut(object: &mut Value) -> &mut Map<String, Value> {
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    object["metadata"]
        .as_object_mut()
        .expect("just made an object")
}

/// Formats a time as Kubernetes does: RFC 3339, whole seconds, `Z`.
#[must_use]
pub fn format_time(now: Timestamp) -> String {
    format!("{now:.0}")
}

/// Decodes metadata as Go does: nulls count as absent, wrong types fail, and unknown fields are
/// dropped and recorded in `unknown`.
///
/// # Errors
/// 400 for a field of the wrong type.
pub fn decode(object: &mut Value, unknown: &mut Vec<String>) -> Result<(), StatusError> {
    match object.get("metadata") {
        Some(Value::Object(_)) => {}
        None | Some(Value::Null) => object["metadata"] = json!({}),
        Some(_) => return Err(wrong_type("metadata", "an object")),
    }
    let metadata = map_mut(object);
    metadata.retain(|_, value| !value.is_null());
    metadata.retain(|key, _| {
        let known = FIELDS.iter().any(|(name, _)| name == key);
        if !known {
            unknown.push(format!("metadata.{key}"));
        }
        known
    });
    metadata.remove("selfLink");
    FIELDS
        .iter()
        .try_for_each(|(name, type_)| match metadata.get_mut(*name) {
            Some(value) => check_type(name, *type_, value),
            None => Ok(()),
        })
}

fn check_type(name: &str, type_: MetadataFieldType, value: &mut Value) -> Result<(), StatusError> {
    let wanted = match type_ {
        MetadataFieldType::Text => value.is_string().then_some(()).ok_or("a string"),
        MetadataFieldType::Integer => value.is_i64().then_some(()).ok_or("an integer"),
        MetadataFieldType::List => value.is_array().then_some(()).ok_or("a list"),
        MetadataFieldType::StringMap => string_map(value).ok_or("a map of strings"),
    };
    wanted.map_err(|what| wrong_type(&format!("metadata.{name}"), what))
}

fn string_map(value: &mut Value) -> Option<()> {
    let map = value.as_object_mut()?;
    map.retain(|_, word| !word.is_null());
    map.values().all(Value::is_string).then_some(())
}

fn wrong_type(field: &str, wanted: &str) -> StatusError {
    StatusError::bad_request(format!(
        "the object cannot be decoded: {field} must be {wanted}"
    ))
}

/// Validates an object's name, labels, annotations, owner references and finalizers, and returns
/// all errors. `old` is the object that it replaces, if any. `name_problem` checks the name by the
/// rules of the kind.
///
/// Rules and messages follow `apimachinery/pkg/api/validation/objectmeta.go`.
pub fn problems(
    object: &Value,
    old: Option<&Value>,
    name_problem: impl Fn(&str) -> Option<String>,
) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let base = text(object, "generateName");
    if old.is_none() && !base.is_empty() {
        // `generateName` may end in a dash, because a suffix follows.
        let more = if base.ends_with('-') { "a" } else { "" };
        if let Some(problem) = name_problem(&format!("{base}{more}")) {
            causes.push(StatusCause::invalid(
                "metadata.generateName",
                &base.into(),
                &problem,
            ));
        }
    }
    let name = text(object, "name");
    if let Some(problem) = name_problem(name) {
        causes.push(StatusCause::invalid(
            "metadata.name",
            &name.into(),
            &problem,
        ));
    }
    check_labels(object, &mut causes);
    check_annotations(object, &mut causes);
    check_owner_references(object, &mut causes);
    check_finalizers(&finalizers(object), &mut causes);
    causes
}

fn string_entries<'a>(
    object: &'a Value,
    field: &str,
) -> impl Iterator<Item = (&'a String, &'a str)> {
    let found = object.get("metadata").and_then(|m| m.get(field));
    let words = found.and_then(Value::as_object).into_iter().flatten();
    words.map(|(key, value)| (key, value.as_str().unwrap_or_default()))
}

fn check_labels(object: &Value, causes: &mut Vec<StatusCause>) {
    for (key, value) in string_entries(object, "labels") {
        if causes.len() > PROBLEMS_MAX {
            break;
        }
        let problems = [
            (key.as_str(), names::label_key(key)),
            (value, names::label_value(value)),
        ];
        for (word, problem) in problems {
            let problem =
                problem.map(|text| StatusCause::invalid("metadata.labels", &word.into(), &text));
            causes.extend(problem);
        }
    }
}

/// Size limit of all annotations of an object, as in Kubernetes.
pub const ANNOTATION_BYTES_MAX: usize = 256 << 10;

fn check_annotations(object: &Value, causes: &mut Vec<StatusCause>) {
    const FIELD: &str = "metadata.annotations";
    let sizes =
        string_entries(object, "annotations").map(|(key, value)| (key.len() + value.len(), key));
    let sizes: Vec<(usize, &String)> = sizes.collect();
    for (_, key) in &sizes {
        if causes.len() > PROBLEMS_MAX {
            break;
        }
        // Upper-case letters are allowed anywhere, including the prefix.
        if let Some(problem) = names::label_key(&key.to_lowercase()) {
            causes.push(StatusCause::invalid(FIELD, &key.as_str().into(), &problem));
        }
    }
    let bytes: usize = sizes.iter().map(|(size, _)| size).sum();
    if bytes <= ANNOTATION_BYTES_MAX {
        return;
    }
    let Some((max, key)) = sizes.iter().max() else {
        return;
    };

    let reason = match key.as_str() {
        LAST_APPLIED => format!(
            "{LAST_APPLIED} takes {max} of them. `apply` keeps a copy of the object there; \
             `apply --server-side` needs none"
        ),
        _ => format!("{key} takes {max} of them"),
    };
    let text = format!("Too long: may not be more than {ANNOTATION_BYTES_MAX} bytes: {reason}");
    causes.push(StatusCause::new(FIELD, FieldErrorReason::TooLong, text));
}

fn check_finalizers(finalizers: &[String], causes: &mut Vec<StatusCause>) {
    for (n, finalizer) in finalizers.iter().enumerate() {
        if causes.len() > PROBLEMS_MAX {
            break;
        }
        if let Some(problem) = names::label_key(finalizer) {
            let field = format!("metadata.finalizers[{n}]");
            causes.push(StatusCause::invalid(
                field,
                &finalizer.as_str().into(),
                &problem,
            ));
        }
    }
    let has = |name: &str| finalizers.iter().any(|own| own == name);
    if has("orphan") && has("foregroundDeletion") {
        const TEXT: &str = "finalizer orphan and foregroundDeletion cannot be both set";
        causes.push(StatusCause::invalid(
            "metadata.finalizers",
            &json!(finalizers),
            TEXT,
        ));
    }
}

fn check_owner_references(object: &Value, causes: &mut Vec<StatusCause>) {
    const FIELD: &str = "metadata.ownerReferences";
    let owners = object.pointer("/metadata/ownerReferences");
    let mut controller: Option<String> = None;
    for (n, owner) in owners
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .enumerate()
    {
        if causes.len() > PROBLEMS_MAX {
            break;
        }
        let path = format!("{FIELD}[{n}]");
        let word = |key: &str| owner.get(key).and_then(Value::as_str).unwrap_or_default();
        for key in ["apiVersion", "kind", "name", "uid"] {
            if word(key).is_empty() {
                causes.push(StatusCause::invalid(
                    format!("{path}.{key}"),
                    &"".into(),
                    "must not be empty",
                ));
            }
        }
        let version = word("apiVersion");
        if version.matches('/').count() > 1 || version.ends_with('/') {
            const TEXT: &str = "must be <group>/<version> or <version>";
            causes.push(StatusCause::invalid(
                format!("{path}.apiVersion"),
                &version.into(),
                TEXT,
            ));
        }
        if (version, word("kind")) == ("v1", "Event") {
            const TEXT: &str = "/v1, Kind=Event is disallowed from being an owner";
            causes.push(StatusCause::invalid(path, owner, TEXT));
        }
        if owner.get("controller") == Some(&Value::Bool(true)) {
            let name = format!("{}/{}", word("kind"), word("name"));
            if let Some(first) = &controller {
                let text = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first:.512} and {name}"
                );
                causes.push(StatusCause::invalid_because(FIELD, text));
            }
            controller.get_or_insert(name);
        }
    }
}

/// Restores the fields that an update must not change.
pub fn restore_immutable(old: &Value, new: &mut Value) {
    const RETAINED: [&str; 7] = [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "resourceVersion",
        "generateName",
    ];
    for field in RETAINED {
        match old["metadata"].get(field) {
            Some(value) => _ = map_mut(new).insert(field.into(), value.clone()),
            None => _ = map_mut(new).remove(field),
        }
    }
    for field in ["name", "namespace"] {
        if let Some(value) = old["metadata"].get(field) {
            map_mut(new).insert(field.into(), value.clone());
        }
    }
    // Kubernetes treats empty collections as absent, so they are not stored.
    map_mut(new).retain(|_, value| {
        !value.as_object().is_some_and(Map::is_empty)
            && !value.as_array().is_some_and(Vec::is_empty)
    });
}

/// Increments `metadata.generation`.
pub fn increment_generation(object: &mut Value) {
    let present = object
        .pointer("/metadata/generation")
        .and_then(Value::as_i64)
        .unwrap_or(0);
    map_mut(object).insert("generation".into(), (present + 1).into());
}

#[cfg(test)]
mod tests;
