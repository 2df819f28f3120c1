//! Evaluates Kubernetes' label selectors and node selectors.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::kinds::HOST_TOPOLOGY_KEYS;

/// Whether the selector matches these labels. An empty selector matches everything.
#[must_use]
pub fn matches_labels(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    let mut equal = selector.match_labels.iter().flatten();
    let mut more = selector.match_expressions.iter().flatten();
    equal.all(|(key, value)| labels.get(key) == Some(value))
        && more.all(|one| {
            let value = labels.get(&one.key).map(String::as_str);
            matches_value(&one.operator, one.values.as_deref(), value)
        })
}

/// Whether the term matches the agent with this name and these labels. An empty term matches nothing.
#[must_use]
pub fn matches_node(
    term: &NodeSelectorTerm,
    name: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    let label = |key: &str| match HOST_TOPOLOGY_KEYS.contains(&key) {
        true => Some(name),
        false => labels.get(key).map(String::as_str),
    };
    let expressions = term.match_expressions.iter().flatten();
    let fields = term.match_fields.iter().flatten();
    let mut required = expressions
        .map(|one| (one, label(&one.key)))
        .chain(fields.map(|one| (one, (one.key == "metadata.name").then_some(name))))
        .peekable();
    required.peek().is_some() && required.all(|(one, value)| matches_node_value(one, value))
}

fn matches_node_value(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.as_deref();
    let number = |text: &str| text.trim().parse::<f64>().ok();
    let pair = || Some((number(value?)?, number(values?.first()?)?));
    match requirement.operator.as_str() {
        "Gt" => pair().is_some_and(|(own, bound)| own > bound),
        "Lt" => pair().is_some_and(|(own, bound)| own < bound),
        operator => matches_value(operator, values, value),
    }
}

/// An unknown operator matches nothing.
fn matches_value(operator: &str, values: Option<&[String]>, value: Option<&str>) -> bool {
    let mut values = values.into_iter().flatten();
    match operator {
        "In" => values.any(|one| Some(one.as_str()) == value),
        "NotIn" => values.all(|one| Some(one.as_str()) != value),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        _unknown => false,
    }
}
