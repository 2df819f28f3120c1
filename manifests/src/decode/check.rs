//! Client-side validation of `stoa.dev` documents: schema, unknown fields and semantic rules.

use std::sync::OnceLock;

use serde_json::Value;

use super::{ManifestDocument, ManifestProblem, string_maps};
use crate::kinds::{API_VERSION, GROUP, KINDS, VERSION, full_definition};
use crate::{schema, validate};

/// Returns the schema of a `stoa.dev` kind. Each is generated on first use, because generating all
/// takes longer than the rest of a command.
pub(super) fn kind_schema(kind: &str) -> Option<&'static Value> {
    static SCHEMAS: [OnceLock<Option<Value>>; KINDS.len()] = [const { OnceLock::new() }; _];
    let (row, cached) = KINDS
        .iter()
        .zip(&SCHEMAS)
        .find(|(row, _)| row.kind == kind)?;
    let generate = || schema::structural(&full_definition(row), VERSION);
    cached.get_or_init(generate).as_ref()
}

/// Returns all problems of a `stoa.dev` document. For other API groups it only checks values that
/// must be strings, and leaves the rest to the server.
#[must_use]
pub fn check(document: &ManifestDocument) -> Vec<ManifestProblem> {
    let version = document.str_at(&["apiVersion"]);
    let kind = document.str_at(&["kind"]);
    let mut problems = string_maps::problems(document);
    if version.split('/').next() != Some(GROUP) {
        return problems;
    }
    if version != API_VERSION {
        let message = format!("Unsupported value: {version:?}: supported values: {API_VERSION:?}");
        problems.push(document.problem("apiVersion", message));
        return problems;
    }
    let Some(schema) = kind_schema(kind) else {
        problems.push(document.problem("kind", unknown_kind_message(kind)));
        return problems;
    };
    let unknown_fields = schema::unknown_fields(schema, &document.object);
    problems.extend(unknown_fields.iter().map(|path| ManifestProblem {
        is_unknown_field: true,
        ..document.problem(path, unknown_field_message(schema, path))
    }));
    let mut object = document.object.clone();
    crate::duration::normalize_fields(schema, &mut object);
    schema::apply_defaults(schema, &mut object);
    let errors = validate::validate_with_schema(schema, kind, &object);
    problems.extend(
        errors
            .into_iter()
            .take(schema::ERRORS_MAX)
            .map(|error| document.problem(&error.path, error.message)),
    );
    problems.sort();
    problems
}

fn unknown_kind_message(kind: &str) -> String {
    let kinds: Vec<_> = KINDS.iter().map(|row| row.kind).collect();
    let message = format!("unknown kind {kind:?}");
    match closest_name(kinds.iter().copied(), kind) {
        Some(meant) => format!("{message}; did you mean {meant:?}?"),
        None => format!(
            "{message}; the kinds of {API_VERSION} are {}",
            kinds.join(", ")
        ),
    }
}

/// Formats `unknown field "spec.comand"` with a suggestion, if there is one.
fn unknown_field_message(schema: &Value, path: &str) -> String {
    let message = format!("unknown field {path:?}");
    let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
    let mut steps = parent.split(['.', '[']).filter(|step| !step.is_empty());
    let parent = steps.try_fold(schema, |schema, step| {
        if step.ends_with(']') {
            schema.get("items")
        } else {
            schema.get("properties")?.get(step)
        }
    });
    let fields = parent
        .and_then(|schema| schema.get("properties"))
        .and_then(Value::as_object);
    let names = fields
        .into_iter()
        .flatten()
        .map(|(field, _)| field.as_str());
    match closest_name(names, name) {
        Some(field) => format!("{message}; did you mean {field:?}?"),
        None => message,
    }
}

/// Returns the name closest to a misspelled one, within an edit distance of 2.
#[must_use]
pub fn closest_name<'a>(names: impl Iterator<Item = &'a str>, written: &str) -> Option<&'a str> {
    let closest = names
        .filter(|name| name.len().abs_diff(written.len()) <= 2)
        .map(|name| (edit_distance(name, written), name))
        .min()?;
    (closest.0 <= 2).then_some(closest.1)
}

/// Returns the case-insensitive Levenshtein distance.
fn edit_distance(a: &str, b: &str) -> usize {
    let a = a.to_ascii_lowercase();
    let b = b.to_ascii_lowercase();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}
