//! Validates a CRD, with the same messages as Kubernetes
//! (`apiextensions/validation/validation.go`).

use serde_json::{Value, json};
use stoa_cel::flag;
use stoa_manifests::names;

use super::fields::{CrdNames, CrdSpec, CrdVersionSpec};
use super::{columns, conversion, defaults, openapi};
use crate::partial;
use crate::registry::structural;
use crate::rules::ValidationRules;
use crate::status::StatusCause;

/// Returns all validation errors in a CRD's spec.
#[must_use]
pub fn spec(spec: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let typed: CrdSpec = partial::read(spec);
    check_group(&typed.group, &mut causes);
    check_scope(&typed.scope, &mut causes);
    if flag(spec, "preserveUnknownFields") {
        const TEXT: &str = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        causes.push(StatusCause::invalid(
            "spec.preserveUnknownFields",
            &true.into(),
            TEXT,
        ));
    }
    check_versions(&typed.versions, &spec["versions"], &mut causes);
    check_names(&typed.names, &mut causes);
    if let Some(own) = &typed.conversion {
        conversion::check(own, &mut causes);
    }
    causes
}

fn check_group(group: &str, causes: &mut Vec<StatusCause>) {
    let text = if group.is_empty() {
        causes.push(StatusCause::required("spec.group", ""));
        return;
    } else if let Some(problem) = names::dns_subdomain(group) {
        problem
    } else if !group.contains('.') {
        "should be a domain with at least one dot".to_owned()
    } else {
        return;
    };
    causes.push(StatusCause::invalid("spec.group", &group.into(), &text));
}

fn check_scope(scope: &str, causes: &mut Vec<StatusCause>) {
    match scope {
        "" => causes.push(StatusCause::required("spec.scope", "")),
        "Cluster" | "Namespaced" => {}
        other => causes.push(super::unsupported_value(
            "spec.scope".into(),
            other,
            &["Cluster", "Namespaced"],
        )),
    }
}

fn check_versions(versions: &[CrdVersionSpec], json: &Value, causes: &mut Vec<StatusCause>) {
    for (n, version) in versions.iter().enumerate() {
        let field_path = format!("spec.versions[{n}]");
        let name = version.name.as_str();
        if let Some(problem) = names::dns1035_label(name) {
            causes.push(StatusCause::invalid(
                format!("{field_path}.name"),
                &name.into(),
                &problem,
            ));
        }
        check_version(version, &json[n], &field_path, causes);
    }
    let twice = |n: usize| {
        versions[..n]
            .iter()
            .any(|other| other.name == versions[n].name)
    };
    if (0..versions.len()).any(twice) {
        causes.push(StatusCause::invalid(
            "spec.versions",
            json,
            "must contain unique version names",
        ));
    }
    if versions.iter().filter(|version| version.storage).count() != 1 {
        const TEXT: &str = "must have exactly one version marked as storage version";
        causes.push(StatusCause::invalid("spec.versions", json, TEXT));
    }
}

fn check_version(
    version: &CrdVersionSpec,
    json: &Value,
    field_path: &str,
    causes: &mut Vec<StatusCause>,
) {
    for problem in deprecation_problems(version) {
        let shown = &json!(version.deprecation_warning);
        causes.push(StatusCause::invalid(
            format!("{field_path}.deprecationWarning"),
            shown,
            &problem,
        ));
    }
    let field = format!("{field_path}.schema.openAPIV3Schema");
    match &version.schema.root {
        None => causes.push(StatusCause::required(field, "")),
        Some(schema) => {
            self::check_schema(schema, &field, causes);
            columns::check_selectable(json, schema, field_path, causes);
        }
    }
    columns::check(json, field_path, causes);
}

/// Validates a schema. Each step runs only if the steps that it depends on found no error.
fn check_schema(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    if flag(schema, "nullable") {
        causes.push(StatusCause::forbidden(
            format!("{field}.nullable"),
            "nullable cannot be true at the root",
        ));
    }
    let before = causes.len();
    structural::check(schema, field, causes);
    let structural = causes.len() == before;
    openapi::check(
        schema,
        field,
        true,
        openapi::InheritedRestrictions::default(),
        causes,
    );
    let sound = causes.len() == before;
    if structural {
        defaults::check(schema, field, causes);
    }
    if sound {
        let rules = ValidationRules::compile(schema, field);
        causes.extend(rules.map_or_else(
            |problems| problems,
            |rules| rules.map_or(Vec::new(), |rules| rules.pattern_errors(field)),
        ));
    }
}

fn deprecation_problems(version: &CrdVersionSpec) -> Vec<String> {
    let Some(warning) = &version.deprecation_warning else {
        return Vec::new();
    };
    if !version.deprecated {
        return vec!["can only be set for deprecated versions".to_owned()];
    }
    let mut problems = Vec::new();
    if warning.len() > 256 {
        problems.push("must be <= 256 characters long".to_owned());
    }
    if warning.is_empty() {
        problems.push("must not be an empty string".to_owned());
    }
    if let Some((at, _)) = warning.char_indices().find(|(_, c)| c.is_control()) {
        problems.push(format!("must only contain printable UTF-8 characters; non-printable character found at index {at}"));
    }
    problems
}

fn check_names(all: &CrdNames, causes: &mut Vec<StatusCause>) {
    for (name, text) in [
        ("plural", &*all.plural),
        ("singular", &all.singular),
        ("kind", &all.kind),
        ("listKind", &all.list_kind),
    ] {
        let field_path = format!("spec.names.{name}");
        if text.is_empty() {
            causes.push(StatusCause::required(field_path, ""));
            continue;
        }
        let mixed = matches!(name, "kind" | "listKind");
        let checked = if mixed {
            text.to_lowercase()
        } else {
            text.to_owned()
        };
        if let Some(problem) = names::dns1035_label(&checked) {
            let intro = if mixed {
                "may have mixed case, but should otherwise match: "
            } else {
                ""
            };
            causes.push(StatusCause::invalid(
                field_path,
                &text.into(),
                &format!("{intro}{problem}"),
            ));
        }
    }
    for (list, words) in [
        ("shortNames", &all.short_names),
        ("categories", &all.categories),
    ] {
        for (n, word) in words.iter().flatten().enumerate() {
            if let Some(problem) = names::dns1035_label(word) {
                let field_path = format!("spec.names.{list}[{n}]");
                causes.push(StatusCause::invalid(
                    field_path,
                    &word.as_str().into(),
                    &problem,
                ));
            }
        }
    }
    let kind = &*all.kind;
    let list = &*all.list_kind;
    if !kind.is_empty() && kind == list {
        const TEXT: &str = "kind and listKind may not be the same";
        causes.push(StatusCause::invalid(
            "spec.names.listKind",
            &list.into(),
            TEXT,
        ));
    }
}
