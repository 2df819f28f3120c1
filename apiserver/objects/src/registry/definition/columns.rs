//! Validates the printer columns, subresources and selectable fields of a CRD version.

use std::collections::BTreeSet;

use serde_json::Value;
use stoa_manifests::schema::FieldErrorReason;

use super::{path, string_at};
use crate::status::StatusCause;

/// Maximum number of selectable fields per version, as in Kubernetes.
const SELECTABLE_MAX: usize = 8;

const TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];

const FORMATS: [&str; 8] = [
    "byte",
    "date",
    "date-time",
    "double",
    "float",
    "int32",
    "int64",
    "password",
];

fn entries<'v>(version: &'v Value, list: &str) -> &'v [Value] {
    version[list].as_array().map_or(&[][..], Vec::as_slice)
}

/// Checks the columns and subresources of a version.
pub(super) fn check(version: &Value, field_path: &str, causes: &mut Vec<StatusCause>) {
    for (n, column) in entries(version, "additionalPrinterColumns")
        .iter()
        .enumerate()
    {
        self::check_column(
            column,
            &format!("{field_path}.additionalPrinterColumns[{n}]"),
            causes,
        );
    }
    let scale = version
        .pointer("/subresources/scale")
        .filter(|scale| !scale.is_null());
    if let Some(scale) = scale {
        self::check_scale(scale, &format!("{field_path}.subresources.scale"), causes);
    }
}

fn check_column(column: &Value, field_path: &str, causes: &mut Vec<StatusCause>) {
    if string_at(column, "/name").is_empty() {
        causes.push(StatusCause::required(format!("{field_path}.name"), ""));
    }
    let kind = string_at(column, "/type");
    let format = string_at(column, "/format");
    let text = format!("must be one of {}", TYPES.join(","));
    if kind.is_empty() {
        causes.push(StatusCause::required(format!("{field_path}.type"), &text));
    } else if !TYPES.contains(&kind.as_str()) {
        causes.push(StatusCause::invalid(
            format!("{field_path}.type"),
            &kind.into(),
            &text,
        ));
    }
    if !format.is_empty() && !FORMATS.contains(&format.as_str()) {
        let text = format!("must be one of {}", FORMATS.join(","));
        causes.push(StatusCause::invalid(
            format!("{field_path}.format"),
            &format.into(),
            &text,
        ));
    }
    let path = string_at(column, "/jsonPath");
    let field_path = format!("{field_path}.JSONPath");
    if path.is_empty() {
        causes.push(StatusCause::required(field_path, ""));
    } else if !check_simple_path(&path, &field_path, causes) {
        // `check_simple_path` has already reported the error.
    } else if let Err(problem) = stoa_manifests::jsonpath::JsonPathExpr::parse(&path) {
        causes.push(StatusCause::invalid(field_path, &path.into(), &problem));
    }
}

fn check_simple_path(path: &str, field_path: &str, causes: &mut Vec<StatusCause>) -> bool {
    let starts = path.starts_with('.');
    if !starts {
        let text = "must be a simple json path starting with .";
        causes.push(StatusCause::invalid(field_path, &path.into(), text));
    }
    starts
}

fn check_scale(scale: &Value, field_path: &str, causes: &mut Vec<StatusCause>) {
    let paths = [
        (
            "specReplicasPath",
            &[".spec."][..],
            "should be a json path under .spec",
        ),
        (
            "statusReplicasPath",
            &[".status."],
            "should be a json path under .status",
        ),
        (
            "labelSelectorPath",
            &[".spec.", ".status."],
            "should be a json path under either .spec or .status",
        ),
    ];
    for (name, prefixes, text) in paths {
        let path = string_at(scale, &format!("/{name}"));
        let field_path = format!("{field_path}.{name}");
        if path.is_empty() {
            if name != "labelSelectorPath" {
                causes.push(StatusCause::required(field_path, ""));
            }
        } else if check_simple_path(&path, &field_path, causes)
            && !prefixes.iter().any(|p| path.starts_with(p))
        {
            causes.push(StatusCause::invalid(field_path, &path.into(), text));
        }
    }
}

/// Checks the selectable fields of a version against its schema.
pub(super) fn check_selectable(
    version: &Value,
    schema: &Value,
    field_path: &str,
    causes: &mut Vec<StatusCause>,
) {
    let field_path = format!("{field_path}.selectableFields");
    let mut seen = BTreeSet::new();
    for (n, entry) in entries(version, "selectableFields").iter().enumerate() {
        let path = string_at(entry, "/jsonPath");
        let field_path = format!("{field_path}[{n}].jsonPath");
        if path.is_empty() {
            causes.push(StatusCause::required(field_path, ""));
            continue;
        }
        let found = match path::resolve(schema, &path, false) {
            Ok(found) => found,
            Err(problem) => {
                let text = format!("is an invalid path: {problem}");
                causes.push(StatusCause::invalid(field_path, &path.into(), &text));
                continue;
            }
        };
        if path == ".metadata" || path.starts_with(".metadata.") {
            const TEXT: &str = "must not point to fields in metadata";
            causes.push(StatusCause::invalid(
                &field_path,
                &path.as_str().into(),
                TEXT,
            ));
        }
        if !matches!(
            string_at(found, "/type").as_str(),
            "string" | "boolean" | "integer"
        ) {
            const TEXT: &str = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            causes.push(StatusCause::invalid(
                &field_path,
                &path.as_str().into(),
                TEXT,
            ));
        }
        if !seen.insert(path.clone()) {
            causes.push(StatusCause::new(
                field_path,
                FieldErrorReason::Duplicate,
                format!("Duplicate value: {path:?}"),
            ));
        }
    }
    if seen.len() > SELECTABLE_MAX {
        let text = format!(
            "Too many: {}: must have at most {SELECTABLE_MAX} items",
            seen.len()
        );
        causes.push(StatusCause::new(
            field_path,
            FieldErrorReason::TooMany,
            text,
        ));
    }
}
