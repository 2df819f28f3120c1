//! Converts the files of Marathon (apps, groups, pods), Chronos and Metronome (jobs) to manifests.
//!
//! The crate does no I/O and reads no clock, so a file always gives the same manifests. It drops no
//! setting silently: each is converted, or reported with its path.
//!
//! Start reading at `app.rs`. `field.rs` reads the input, and `template.rs` builds the Pod that all
//! formats share. `docs/mesos/marathon.md` lists what each field becomes.
//!
//! Tests are tables of inputs, and of parts of their manifests or problems (`tests.rs`).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod field;

mod name;

mod template;

mod persistent;

mod docker;

mod ports;

mod services;

mod probes;

mod constraints;

mod deployment;

mod app;

mod pod;

mod group;

mod chronos;

mod metronome;

#[cfg(test)]
mod tests;

use serde_json::Value;

pub use field::ConversionProblem;
use field::{ProblemLog, SourceField};

pub use stoa_manifests::dependency::DEPENDS_ON_ANNOTATION as DEPENDS_ON;

/// The result of converting one document.
#[derive(Clone, Debug, PartialEq)]
pub struct ConvertedDocument {
    /// The manifests. They are incomplete if a problem other than an unknown field is an error.
    pub manifests: Vec<Value>,
    /// All errors and warnings.
    pub problems: Vec<ConversionProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SourceFormat {
    /// An app, a pod or a group.
    Marathon,
    /// `{"app": ...}`, as Marathon's API returns it.
    WrappedApp,
    Chronos,
    Metronome,
}

/// Converts a document, or a list of them. Returns `None` if it is in none of the formats.
#[must_use]
pub fn convert(document: &Value) -> Option<ConvertedDocument> {
    let log = ProblemLog::default();
    let root = SourceField::root(document, &log);
    let (values, fields) = match document {
        Value::Array(values) => (values.as_slice(), root.items()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
            (std::slice::from_ref(document), vec![root])
        }
    };
    format_of(values.first()?)?;
    let mut groups = group::GroupTree::default();
    let mut manifests = Vec::new();
    for (value, field) in values.iter().zip(&fields) {
        match format_of(value) {
            Some(SourceFormat::Marathon) => groups.add(field),
            Some(SourceFormat::WrappedApp) => groups.add(&field.get("app")),
            Some(SourceFormat::Chronos) => manifests.push(chronos::convert(field)),
            Some(SourceFormat::Metronome) => manifests.extend(metronome::convert(field)),
            None => field.error("is neither a Marathon app, which has an id, nor a job"),
        }
    }
    manifests.extend(groups.into_manifests());
    Some(ConvertedDocument {
        manifests,
        problems: log.finish(),
    })
}

fn format_of(value: &Value) -> Option<SourceFormat> {
    let has = |keys: &[&str]| keys.iter().any(|key| value.get(key).is_some());
    if has(&["apiVersion", "kind", "metadata", "spec"]) {
        None
    } else if has(&["run", "schedules"]) {
        Some(SourceFormat::Metronome)
    } else if has(&["schedule", "parents"]) || (has(&["name"]) && has(&["command"])) {
        Some(SourceFormat::Chronos)
    } else if has(&["id", "apps", "groups", "cmd"]) {
        Some(SourceFormat::Marathon)
    } else {
        value.pointer("/app/id").map(|_| SourceFormat::WrappedApp)
    }
}
