//! `BudgetRule`: which tasks a disruption budget selects, and how many of them must stay healthy.

use std::collections::BTreeMap;

use k8s_openapi::api::policy::v1::PodDisruptionBudgetSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::select::matches_labels;

/// The parsed spec of a PodDisruptionBudget.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct BudgetRule {
    /// `None` selects no task.
    selector: Option<LabelSelector>,
    min_available: Option<IntOrString>,
    max_unavailable: Option<IntOrString>,
    always_allow: bool,
}

impl BudgetRule {
    pub(super) fn from_spec(spec: Option<&PodDisruptionBudgetSpec>) -> Self {
        let Some(spec) = spec else {
            return Self::default();
        };
        Self {
            selector: spec.selector.clone(),
            min_available: spec.min_available.clone(),
            max_unavailable: spec.max_unavailable.clone(),
            always_allow: spec.unhealthy_pod_eviction_policy.as_deref() == Some("AlwaysAllow"),
        }
    }

    /// Whether running but unready tasks may always be evicted (`unhealthyPodEvictionPolicy:
    /// AlwaysAllow`).
    pub(super) fn always_allows_unready(&self) -> bool {
        self.always_allow
    }

    /// Whether the budget selects a task with these labels.
    pub(super) fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        matches_labels(self.selector.as_ref(), labels)
    }

    /// Returns how many of the `expected` tasks must be healthy. If the rule has no valid number,
    /// all of them must be healthy.
    pub(super) fn desired(&self, expected: i32) -> i32 {
        let amount = |value: &IntOrString| resolve_count(value, expected);
        match (&self.min_available, &self.max_unavailable) {
            (Some(min), _) => amount(min).unwrap_or(expected),
            (None, Some(max)) => amount(max).map_or(expected, |max| (expected - max).max(0)),
            (None, None) => expected,
        }
    }
}

/// Resolves an absolute number, or a percentage of `total` rounded up, as in Kubernetes.
fn resolve_count(value: &IntOrString, total: i32) -> Option<i32> {
    match value {
        IntOrString::Int(count) => Some((*count).max(0)),
        IntOrString::String(text) => {
            let percent: u32 = text.strip_suffix('%')?.parse().ok()?;
            let hundredths = i64::from(total) * i64::from(percent);
            i32::try_from((hundredths + 99).div_euclid(100)).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rule(spec: &Value) -> BudgetRule {
        let spec: PodDisruptionBudgetSpec = serde_json::from_value(spec.clone()).unwrap();
        BudgetRule::from_spec(Some(&spec))
    }

    #[test]
    fn counts_and_percentages_resolve_as_in_kubernetes() {
        for (spec, expected, desired) in [
            (json!({ "minAvailable": 2 }), 5, 2),
            (json!({ "minAvailable": "50%" }), 5, 3),
            (json!({ "maxUnavailable": 1 }), 5, 4),
            (json!({ "maxUnavailable": "30%" }), 5, 3),
            (json!({ "maxUnavailable": 9 }), 5, 0),
            (json!({ "maxUnavailable": "some" }), 5, 5),
            (json!({}), 5, 5),
        ] {
            assert_eq!(rule(&spec).desired(expected), desired, "{spec}");
        }
    }

    #[test]
    fn selector_matches_labels() {
        let labels = [("app", "web"), ("tier", "front")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let labels: BTreeMap<String, String> = labels.into();
        let one = |key, operator, values: &[&str]| json!({ "matchExpressions": [{ "key": key, "operator": operator, "values": values }] });
        for (selector, chosen) in [
            (Value::Null, false),
            (json!({}), true),
            (json!({ "matchLabels": { "app": "web" } }), true),
            (json!({ "matchLabels": { "app": "db" } }), false),
            (one("app", "In", &["db", "web"]), true),
            (one("app", "NotIn", &["web"]), false),
            (one("zone", "NotIn", &["a"]), true),
            (one("tier", "Exists", &[]), true),
            (one("tier", "DoesNotExist", &[]), false),
        ] {
            let rule = rule(&json!({ "selector": selector }));
            assert_eq!(rule.selects(&labels), chosen, "{selector}");
        }
    }
}
