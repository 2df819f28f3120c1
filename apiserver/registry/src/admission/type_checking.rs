//! Type-checks a policy's expressions against the kinds that it matches. Errors appear in the
//! policy's status. They never cause the policy to be rejected, because it may be created before
//! the kinds.
//!
//! Rules and texts: Kubernetes' `pkg/admission/plugin/policy/validating/typechecking.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value as Json, json};
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};

use super::expression::{Declarations, ExpectedType, Expression, VariableTypes};
use super::matching::str_field;

/// Maximum number of kinds checked, as in Kubernetes.
const KINDS_MAX: usize = 10;

/// Policies with more expressions than this are not type-checked.
const EXPRESSIONS_MAX: usize = 256;

/// `status.typeChecking.expressionWarnings` of a policy.
#[must_use]
pub(crate) fn warnings(spec: &Json, registry: &ResourceRegistry) -> Vec<Json> {
    let validations = items(spec, "validations");
    if validations.len() + items(spec, "variables").len() > EXPRESSIONS_MAX {
        return Vec::new();
    }
    let params = params(spec, registry);
    let mut found: BTreeMap<(usize, &str), Vec<String>> = BTreeMap::new();
    for resource in kinds(spec, registry) {
        let Some(object) = resource.schema().map(with_object_fields) else {
            continue;
        };
        let known = Declarations {
            params: spec.get("paramKind").is_some_and(Json::is_object),
            authorizer: true,
            object_schema: Some(&object),
            params_schema: params.as_ref(),
            variables: None,
        };
        let mut composed = VariableTypes::default();
        for variable in items(spec, "variables") {
            let known = Declarations {
                variables: Some(&composed),
                ..known
            };
            let made =
                Expression::compile(str_field(variable, "expression"), known, ExpectedType::Any);
            composed.add(str_field(variable, "name"), made.as_ref().ok());
        }
        let known = Declarations {
            variables: Some(&composed),
            ..known
        };
        for (n, validation) in validations.iter().enumerate() {
            for field in ["expression", "messageExpression"] {
                let text = str_field(validation, field);
                let problem = match text {
                    "" => None,
                    text => Expression::compile(text, known, ExpectedType::Any).err(),
                };
                found
                    .entry((n, field))
                    .or_default()
                    .extend(problem.map(|problem| format_warning(&resource, &problem)));
            }
        }
    }
    let failed = found
        .into_iter()
        .filter(|(_, problems)| !problems.is_empty());
    failed.map(|((n, field), problems)| {
        json!({"fieldRef": format!("spec.validations[{n}].{field}"), "warning": problems.join("\n")})
    })
    .collect()
}

fn format_warning(resource: &ResourceDescriptor, problem: &str) -> String {
    let group = &resource.group;
    let version = &resource.version;
    let kind = &resource.kind;
    let problem = problem.trim_start_matches("compilation failed: ");
    format!("{group}/{version}, Kind={kind}: {problem}\n")
}

fn items<'a>(value: &'a Json, field: &str) -> &'a [Json] {
    let found = value.get(field).and_then(Json::as_array);
    found.map_or(&[], Vec::as_slice)
}

fn params(spec: &Json, registry: &ResourceRegistry) -> Option<Json> {
    let kind = spec.get("paramKind")?;
    let api_version = str_field(kind, "apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = registry.by_kind(group, Some(version), str_field(kind, "kind"))?;
    resource.schema().map(with_object_fields)
}

/// Adds `apiVersion`, `kind` and an untyped `metadata` to a schema.
fn with_object_fields(schema: &Json) -> Json {
    let mut schema = schema.clone();
    if let Some(fields) = schema.get_mut("properties").and_then(Json::as_object_mut) {
        let anything = json!({"x-kubernetes-int-or-string": true});
        fields.insert("metadata".to_owned(), anything);
        for field in ["apiVersion", "kind"] {
            fields.insert(field.to_owned(), json!({"type": "string"}));
        }
    }
    schema
}

/// The kinds that a policy names, in order. A rule with a wildcard names none.
fn kinds(spec: &Json, registry: &ResourceRegistry) -> Vec<Arc<ResourceDescriptor>> {
    let mut found: BTreeMap<(String, String, String), Arc<ResourceDescriptor>> = BTreeMap::new();
    for rule in items(&spec["matchConstraints"], "resourceRules") {
        let named = |field: &str| -> Option<Vec<&str>> {
            let words = items(rule, field).iter().filter_map(Json::as_str);
            let words: Vec<&str> = words.collect();
            (!words.iter().any(|word| word.contains('*'))).then_some(words)
        };
        let Some(groups) = named("apiGroups") else {
            continue;
        };
        let Some(versions) = named("apiVersions") else {
            continue;
        };

        let plurals = items(rule, "resources").iter().filter_map(Json::as_str);
        let plurals: Vec<&str> = plurals.filter(|word| !word.contains(['*', '/'])).collect();
        for group in &groups {
            for version in &versions {
                let known = |plural: &&str| registry.lookup(group, version, plural);
                for resource in plurals.iter().filter_map(known) {
                    let ResourceDescriptor {
                        group,
                        version,
                        kind,
                        ..
                    } = &*resource;
                    let key = (group.clone(), version.clone(), kind.clone());
                    found.insert(key, resource);
                }
            }
        }
    }
    found.into_values().take(KINDS_MAX).collect()
}
