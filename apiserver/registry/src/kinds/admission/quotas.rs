//! ResourceQuota.

use k8s_openapi::api::core::v1::ScopedResourceSelectorRequirement;
use serde_json::Value;
use stoa_objects::partial;
use stoa_objects::status::StatusCause;

use super::amounts_as_text;
use crate::admission::quota::scopes::{BEST_EFFORT, PRIORITY_CLASS, QuotaScopes, SCOPE_NAMES};
use crate::admission::quota::{QuotaFields, QuotaMeasure, QuotaSpecFields};

/// Converts quantities to strings.
pub(super) fn complete(object: &mut Value) {
    amounts_as_text(object.pointer_mut("/spec/hard"));
}

/// Checks that every entry names something countable, and has a valid amount.
pub(super) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let QuotaFields { spec, .. } = partial::read(object);
    for (name, amount) in &spec.hard {
        let path = format!("spec.hard[{name}]");
        match QuotaMeasure::parse(name) {
            None => {
                const TEXT: &str = "must be a standard resource for quota";
                causes.push(StatusCause::invalid(path, &name.as_str().into(), TEXT));
            }
            Some(measure) => {
                if let Err(problem) = measure.parse_amount(amount) {
                    causes.push(StatusCause::invalid(path, amount, &problem));
                }
            }
        }
    }
    causes.extend(check_scopes(&spec));
    causes
}

fn check_scopes(quota: &QuotaSpecFields) -> Vec<StatusCause> {
    let QuotaScopes(scopes) = QuotaScopes::of(quota);
    let named_count = quota.scopes.len();
    let problems = scopes.iter().enumerate().filter_map(|(n, scope)| {
        let path = if n < named_count {
            "spec.scopes"
        } else {
            "spec.scopeSelector.matchExpressions"
        };
        let opposite = format!("Not{}", scope.scope_name);
        let problem = if scopes.iter().any(|other| other.scope_name == opposite) {
            "conflicting scopes"
        } else {
            scope_problem(quota, scope)?
        };
        Some(StatusCause::invalid(
            path,
            &scope.scope_name.as_str().into(),
            problem,
        ))
    });
    problems.collect()
}

fn scope_problem(
    quota: &QuotaSpecFields,
    scope: &ScopedResourceSelectorRequirement,
) -> Option<&'static str> {
    let name = &*scope.scope_name;
    let has_values = scope.values.iter().any(|all| !all.is_empty());
    let mut measures = quota
        .hard
        .keys()
        .filter_map(|entry| QuotaMeasure::parse(entry));
    let applies = |measure: QuotaMeasure| match name {
        BEST_EFFORT => matches!(measure, QuotaMeasure::Pods | QuotaMeasure::Tasks),
        _ => measure.is_of_tasks(),
    };
    match (name, &*scope.operator, has_values) {
        _ if !SCOPE_NAMES.contains(&name) => Some("unsupported scope"),
        _ if !measures.all(applies) => Some("unsupported scope applied to resource"),
        (_, "Exists", false)
        | (PRIORITY_CLASS, "DoesNotExist", false)
        | (PRIORITY_CLASS, "In" | "NotIn", true) => None,
        (PRIORITY_CLASS, ..) => {
            Some("needs the operator In or NotIn with values, or Exists or DoesNotExist without")
        }
        _ => Some("needs the operator Exists, without values"),
    }
}
