//! Turns a body into an object that can be stored: decodes it, prunes unknown fields, applies
//! defaults, and validates it. The result depends only on the body and the resource. `admit.rs`
//! adds admission.

mod durations;

use serde_json::{Map, Value};
use stoa_manifests::value_budget::PROBLEMS_MAX;
use stoa_manifests::{schema, validate};
use stoa_objects::body::{self, ParsedBody};
use stoa_objects::params::FieldValidation;
use stoa_objects::registry::{ResourceDescriptor, ResourceOrigin};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{byte_fields, metadata};

use crate::draft::DraftObject;
use crate::kinds;

/// Decodes a whole object: checks its type and metadata, prunes unknown fields and applies
/// defaults. Returns the object and warnings.
///
/// # Errors
/// 400 if the object has another kind, cannot be decoded, or (with Strict) has unknown fields.
pub fn decode(
    resource: &ResourceDescriptor,
    input: ParsedBody,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), StatusError> {
    let mut object = input.value;
    if !object.is_object() {
        return Err(StatusError::bad_request(
            "the body must be an object with apiVersion, kind and metadata",
        ));
    }
    check_type(resource, &mut object)?;
    let mut unknown = Vec::new();
    metadata::decode(&mut object, &mut unknown)?;
    (kinds::strategy(resource.id()).default_by_name)(&mut object);
    unknown.extend(prune_and_default(resource, &mut object));
    normalize_numbers(resource, &mut object);
    durations::normalize(resource, &mut object);
    resource.to_stored(&mut object);
    let kind = (&*resource.kind, &*resource.version);
    let warnings = report_fields(kind, &unknown, &input.duplicates, validation)?;
    Ok((object, warnings))
}

/// Normalizes the numbers of a custom resource, which is served as it is stored.
pub(super) fn normalize_numbers(resource: &ResourceDescriptor, object: &mut Value) {
    if resource.origin == ResourceOrigin::Definition && !is_stoa_kind(resource) {
        body::normalize_numbers(object);
    }
}

/// Returns the warnings for the unknown and duplicate fields of a body of this kind and version.
///
/// # Errors
/// 400 instead, with Strict.
pub(super) fn report_fields(
    (kind, version): (&str, &str),
    unknown: &[String],
    duplicates: &[String],
    validation: FieldValidation,
) -> Result<Vec<String>, StatusError> {
    let unknown = unknown.iter().map(|path| format!("unknown field {path:?}"));
    let duplicates = duplicates
        .iter()
        .map(|path| format!("duplicate field {path:?}"));
    let problems: Vec<String> = unknown.chain(duplicates).take(PROBLEMS_MAX).collect();
    match validation {
        FieldValidation::Strict if !problems.is_empty() => {
            Err(StatusError::strict_decoding(kind, version, &problems))
        }
        FieldValidation::Warn => Ok(problems),
        FieldValidation::Strict | FieldValidation::Ignore => Ok(Vec::new()),
    }
}

/// Checks that apiVersion and kind are those of the URL, and fills in missing ones.
fn check_type(resource: &ResourceDescriptor, object: &mut Value) -> Result<(), StatusError> {
    let own = [
        ("apiVersion", resource.api_version(), "API version"),
        ("kind", resource.kind.clone(), "kind"),
    ];
    for (field, expected, what) in own {
        let found = match object.get(field) {
            None | Some(Value::Null) => "",
            Some(Value::String(text)) => text,
            Some(_) => {
                return Err(StatusError::bad_request(format!(
                    "{field} must be a string"
                )));
            }
        };
        if !found.is_empty() && found != expected {
            let text = format!(
                "the {what} in the data ({found}) does not match the expected {what} ({expected})"
            );
            return Err(StatusError::bad_request(text));
        }
        // If versions differ in nothing else, verbs work on the stored one.
        let stored = if field == "apiVersion" {
            resource.working_api_version()
        } else {
            expected
        };
        object[field] = stored.into();
    }
    Ok(())
}

/// Takes type and metadata out of an object. Its schema describes the rest.
fn take_header(object: &mut Value) -> Map<String, Value> {
    let mut head = Map::new();
    if let Some(map) = object.as_object_mut() {
        for field in ["apiVersion", "kind", "metadata"] {
            if let Some(value) = map.remove(field) {
                head.insert(field.to_owned(), value);
            }
        }
    }
    head
}

fn restore_header(object: &mut Value, head: Map<String, Value>) {
    if let Some(map) = object.as_object_mut() {
        map.extend(head);
    }
}

/// Prunes unknown fields and applies defaults. Returns the pruned paths.
fn prune_and_default(resource: &ResourceDescriptor, object: &mut Value) -> Vec<String> {
    let Some(schema) = resource.schema() else {
        return Vec::new();
    };
    let head = take_header(object);
    if resource.origin == ResourceOrigin::BuiltIn {
        // Go decodes these kinds into typed structs, which normalizes their byte fields.
        byte_fields::normalize(schema, object);
    }
    let unknown = schema::unknown_fields(schema, object);
    if !unknown.is_empty() {
        schema::strip(schema, object);
    }
    // In Stoa's own kinds a null value is an error: `limits: {cpus: null}` must not remove a limit.
    if resource.origin == ResourceOrigin::Definition && !is_stoa_kind(resource) {
        schema::prune_null_values(schema, object);
    }
    schema::apply_defaults(schema, object);
    restore_header(object, head);
    unknown
}

/// Validates an object that will replace `old`, which is `None` for a new object.
///
/// # Errors
/// 422 with all validation errors, except those that the old object already has.
pub fn check(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    resource.reject_invalid(object, new_causes(resource, object, old))
}

/// Returns the errors for which [`check`] rejects an object: those that `old` does not have.
///
/// This is Kubernetes' validation ratcheting, for every kind. Rules and schemas can become stricter
/// while an object is stored. It must still be bound, report its status, be killed and lose its
/// finalizers, and whoever writes that cannot repair the rest.
pub(super) fn new_causes(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let mut causes = all_causes(resource, object, old);
    if !causes.is_empty()
        && let Some(old) = old
    {
        // Checked as a new object, it breaks no rule about changes, so those are never waived.
        let known = all_causes(resource, &old.clone().into(), None);
        StatusCause::retain_new(&mut causes, &known);
    }
    causes
}

fn all_causes(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let strategy = kinds::strategy(resource.id());
    let mut causes = metadata::problems(object, old, strategy.name_rule);
    causes.extend(schema_errors(resource.stored(), object, old));
    causes.extend((strategy.validate)(resource, object, old));
    causes
}

/// Validates a review object, which is never stored. Name and labels are ignored. Missing fields
/// count as empty, as in Go, and the handler decides which ones it needs.
///
/// # Errors
/// 422 with all validation errors.
pub fn check_review(resource: &ResourceDescriptor, object: &Value) -> Result<(), StatusError> {
    let mut causes = schema_errors(resource, object, None);
    causes.retain(|cause| cause.reason != "FieldValueRequired");
    if causes.is_empty() {
        return Ok(());
    }
    let group = &resource.group;
    let kind = &resource.kind;
    Err(StatusError::invalid(group, kind, "", causes))
}

/// Checks the schema, the CEL rules and, for our kinds, values that must be parsed.
fn schema_errors(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let Some(schema) = resource.schema() else {
        return Vec::new();
    };
    let found = if old.is_some_and(|old| !differs_beyond_status(resource, old, object)) {
        status_errors(resource, schema, object)
    } else if is_stoa_kind(resource) {
        validate::validate_with_schema(schema, &resource.kind, object)
    } else {
        schema::validate(schema, object)
    };

    let is_blocked = found.iter().any(|error| error.reason.blocks_cel_rules());
    let mut causes: Vec<StatusCause> = found.into_iter().map(StatusCause::from).collect();
    let Some(rules) = resource.rules() else {
        return causes;
    };
    if is_stoa_kind(resource) {
        let is_due = match old {
            // The errors above may be waived, and must not make an immutable field mutable. Most
            // status updates change nothing that a rule reads.
            Some(old) => rules.reads_change(object, old),
            None => causes.is_empty(),
        };
        if is_due {
            causes.extend(rules.check(object, old));
        }
    } else if is_blocked {
        causes.push(rules_not_checked());
    } else {
        causes.extend(rules.check(object, old));
    }
    causes
}

/// The message that rules were not evaluated.
fn rules_not_checked() -> StatusCause {
    const TEXT: &str = "\"null\": some validation rules were not checked because the object \
                        was invalid; correct the existing errors to complete validation";
    StatusCause::invalid_because(StatusCause::ROOT_FIELD, TEXT)
}

/// Checks only the status if nothing else has changed. This is the most frequent write.
fn status_errors(
    resource: &ResourceDescriptor,
    schema: &Value,
    object: &Value,
) -> Vec<schema::FieldError> {
    if kinds::strategy(resource.id()).status_has_quantities {
        return validate::validate_with_schema(schema, &resource.kind, object);
    }
    let Some(schema) = schema["properties"].get("status") else {
        return Vec::new();
    };
    let Some(status) = object.get("status") else {
        return Vec::new();
    };
    let mut errors = schema::validate(schema, status);
    for error in &mut errors {
        let dot = if error.path.is_empty() || error.path.starts_with('[') {
            ""
        } else {
            "."
        };
        error.path = format!("status{dot}{}", error.path);
    }
    errors
}

fn is_stoa_kind(resource: &ResourceDescriptor) -> bool {
    resource.origin == ResourceOrigin::Definition && resource.group == stoa_manifests::kinds::GROUP
}

/// True if the objects differ in more than metadata and, if it is a subresource, status.
#[must_use]
pub(crate) fn differs_beyond_status(
    resource: &ResourceDescriptor,
    old: &Value,
    new: &Value,
) -> bool {
    let counts =
        |key: &str| key != "metadata" && !(resource.subresources.status && key == "status");
    let fields = |object: &Value| {
        object
            .as_object()
            .map_or(0, |map| map.keys().filter(|k| counts(k)).count())
    };
    let same = |(key, value): (&String, &Value)| !counts(key) || old.get(key) == Some(value);
    let unchanged = new.as_object().is_some_and(|map| map.iter().all(same));
    !unchanged || fields(old) != fields(new)
}

#[cfg(test)]
mod tests;
