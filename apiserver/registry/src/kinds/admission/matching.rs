//! Defaults and checks of the rules and selectors that webhooks and policies share.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Map, Value, json};
use stoa_manifests::validate::causes::FieldCauses;
use stoa_manifests::validate::placement;
use stoa_manifests::{codec, names};
use stoa_objects::status::StatusCause;

use super::{duplicate, items, not_supported, set_default, str_field};

const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];

/// Fills in the selectors and the match policy.
pub(super) fn complete(map: &mut Map<String, Value>, rules: &[&str]) {
    set_default(map, "matchPolicy", json!("Equivalent"));
    set_default(map, "namespaceSelector", json!({}));
    set_default(map, "objectSelector", json!({}));
    for list in rules {
        for rule in map
            .get_mut(*list)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            if let Some(rule) = rule.as_object_mut() {
                set_default(rule, "scope", json!("*"));
            }
        }
    }
}

/// Checks rules, selectors and match policy. `rules` names the fields with lists of rules.
pub(super) fn check(value: &Value, rules: &[&str], path: &str, causes: &mut Vec<StatusCause>) {
    super::check_one_of(value, "matchPolicy", &["Equivalent", "Exact"], path, causes);
    for field in ["namespaceSelector", "objectSelector"] {
        check_selector(value.get(field), &format!("{path}.{field}"), causes);
    }
    for list in rules {
        for (n, one) in items(value, list).iter().enumerate() {
            check_rule(one, &format!("{path}.{list}[{n}]"), causes);
        }
    }
}

/// Checks a label selector.
pub(super) fn check_selector(value: Option<&Value>, path: &str, causes: &mut Vec<StatusCause>) {
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return;
    };
    let selector: LabelSelector = match codec::from_value(value) {
        Ok(selector) => selector,
        Err(problem) => {
            return causes.push(StatusCause::invalid_because(path, problem));
        }
    };
    let mut found = FieldCauses::default();
    placement::selector(&mut found, path, Some(&selector));
    let requirements = selector.match_expressions.iter().flatten();
    for value in requirements.flat_map(|one| one.values.iter().flatten()) {
        found.name(path, Some(value), names::label_value);
    }
    causes.extend(StatusCause::all(found));
}

fn check_rule(rule: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let operations = strings(rule, "operations");
    check_list(&operations, path, "operations", "operations", causes);
    for (n, operation) in operations.iter().enumerate() {
        if !OPERATIONS.contains(operation) {
            let path = format!("{path}.operations[{n}]");
            causes.push(not_supported(&path, operation, &OPERATIONS));
        }
    }
    let groups = strings(rule, "apiGroups");
    check_list(&groups, path, "apiGroups", "API groups", causes);
    let versions = strings(rule, "apiVersions");
    check_list(&versions, path, "apiVersions", "API versions", causes);
    for (n, _) in versions.iter().enumerate().filter(|(_, v)| v.is_empty()) {
        causes.push(StatusCause::required(
            format!("{path}.apiVersions[{n}]"),
            "",
        ));
    }
    check_resources(&strings(rule, "resources"), path, causes);
    let scope = str_field(rule, "scope");
    if !scope.is_empty() && !SCOPES.contains(&scope) {
        causes.push(not_supported(&format!("{path}.scope"), scope, &SCOPES));
    }
    let mut names = Vec::new();
    for (n, name) in strings(rule, "resourceNames").into_iter().enumerate() {
        if names.contains(&name) {
            causes.push(duplicate(format!("{path}.resourceNames[{n}]"), name));
        }
        names.push(name);
    }
}

fn strings<'a>(rule: &'a Value, field: &str) -> Vec<&'a str> {
    let all = items(rule, field).iter();
    all.map(|word| word.as_str().unwrap_or_default()).collect()
}

fn check_list(words: &[&str], path: &str, field: &str, what: &str, causes: &mut Vec<StatusCause>) {
    let path = format!("{path}.{field}");
    if words.is_empty() {
        causes.push(StatusCause::required(path, ""));
    } else if words.len() > 1 && words.contains(&"*") {
        let text = format!("if '*' is present, must not specify other {what}");
        causes.push(StatusCause::invalid(path, &json!(words), &text));
    }
}

fn check_resources(words: &[&str], path: &str, causes: &mut Vec<StatusCause>) {
    let path = format!("{path}.resources");
    if words.is_empty() {
        return causes.push(StatusCause::required(path, ""));
    }
    let mut of_all = Vec::new();
    let mut all_of = Vec::new();
    for (n, found) in words.iter().enumerate() {
        if found.is_empty() {
            causes.push(StatusCause::required(format!("{path}[{n}]"), ""));
        }
        let Some((resource, sub)) = found.split_once('/') else {
            continue;
        };
        let mut covered = |by: String| {
            let text = format!("if '{by}' is present, must not specify {found}");
            causes.push(StatusCause::invalid(
                format!("{path}[{n}]"),
                &json!(found),
                &text,
            ));
        };
        if all_of.contains(&resource) {
            covered(format!("{resource}/*"));
        }
        if of_all.contains(&sub) {
            covered(format!("*/{sub}"));
        }
        if sub == "*" {
            all_of.push(resource);
        }
        if resource == "*" {
            of_all.push(sub);
        }
    }
    if words.len() > 1 && words.contains(&"*/*") {
        const TEXT: &str = "if '*/*' is present, must not specify other resources";
        causes.push(StatusCause::invalid(path.clone(), &json!(words), TEXT));
    }
    let plain = |word: &&str| *word != "*" && !word.contains('/');
    if words.contains(&"*") && words.iter().any(plain) {
        const TEXT: &str =
            "if '*' is present, must not specify other resources without subresources";
        causes.push(StatusCause::invalid(path, &json!(words), TEXT));
    }
}
