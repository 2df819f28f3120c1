//! Decodes the bodies of `accept`, `decline` and `choice`, with the field validation of any other write.

use std::sync::LazyLock;

use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::kinds::{
    Acceptance, AcceptedTask, AgentChoice, ChoiceRequest, Refusal, VERSION,
};
use stoa_manifests::schema;
use stoa_objects::body::deserialize;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use crate::verbs::validation::report_fields;
use crate::write::ObjectWrite;

/// Returns the acceptance, and warnings. `tasks` is the resource of the new tasks.
///
/// # Errors
/// 400 if the body does not decode, or (with Strict) has unknown fields.
pub(super) fn acceptance(
    write: &ObjectWrite,
    tasks: &ResourceDescriptor,
) -> Result<(Acceptance, Vec<String>), StatusError> {
    static SCHEMA: LazyLock<Value> = LazyLock::new(schema::of_body::<Acceptance>);
    let body = &write.input.value;
    let mut unknown = schema::unknown_fields(&SCHEMA, body);
    for (n, entry) in body["tasks"].as_array().into_iter().flatten().enumerate() {
        let found = tasks
            .schema()
            .map(|task_schema| schema::unknown_fields(task_schema, entry));
        let of_task = found.into_iter().flatten();
        let of_task =
            of_task.filter(|path| path.starts_with("spec.") || path.starts_with("metadata."));
        unknown.extend(of_task.map(|path| format!("tasks[{n}].{path}")));
    }
    decode(write, "OfferAcceptance", &unknown)
}

/// Returns a warning if an entry has the fields of both a pending task and a new one.
pub(super) const fn ignored_fields(entry: &AcceptedTask) -> Option<&'static str> {
    match entry.name {
        Some(_) if entry.spec.is_some() || entry.metadata.is_some() => {
            Some("metadata and spec are ignored, because name selects a pending task")
        }
        None if entry.resource_version.is_some() => Some("resourceVersion is ignored without name"),
        Some(_) | None => None,
    }
}

/// Like [`acceptance`], for the body of `decline`.
pub(super) fn refusal(write: &ObjectWrite) -> Result<(Refusal, Vec<String>), StatusError> {
    static SCHEMA: LazyLock<Value> = LazyLock::new(schema::of_body::<Refusal>);
    let unknown = schema::unknown_fields(&SCHEMA, &write.input.value);
    decode(write, "OfferRefusal", &unknown)
}

/// Like [`acceptance`], for the body of `choice`.
pub(super) fn choice_request(
    write: &ObjectWrite,
) -> Result<(ChoiceRequest, Vec<String>), StatusError> {
    static SCHEMA: LazyLock<Value> = LazyLock::new(schema::of_body::<AgentChoice>);
    let body = &write.input.value;
    let names = body
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.keys());
    let known = ["apiVersion", "kind", "choice", "uid", "attempt"];
    let mut unknown = Vec::from_iter(names.filter(|name| !known.contains(&&***name)).cloned());
    // Without a choice, the request withdraws one. A misplaced field must not have that effect.
    if let Some(name) = unknown.first()
        && body["choice"].is_null()
    {
        return Err(StatusError::bad_request(format!(
            "unknown field {name:?}; send {{\"choice\": {{\"agent\": \"NAME\"}}}}, or {{}} to withdraw the choice"
        )));
    }
    let nested = schema::unknown_fields(&SCHEMA, &body["choice"]);
    unknown.extend(nested.iter().map(|path| format!("choice.{path}")));
    decode(write, "TaskChoice", &unknown)
}

fn decode<T: DeserializeOwned + Default>(
    write: &ObjectWrite,
    kind: &str,
    unknown: &[String],
) -> Result<(T, Vec<String>), StatusError> {
    let input = &write.input;
    let body = if input.value.is_null() {
        T::default()
    } else {
        deserialize(&input.value, "the body")?
    };
    let warnings = report_fields(
        (kind, VERSION),
        unknown,
        &input.duplicates,
        write.validation,
    )?;
    Ok((body, warnings))
}
