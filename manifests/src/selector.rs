//! Evaluates label selectors, node selectors and tolerations, for every component.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Affinity, NodeSelectorTerm, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use serde_json::{Map, Value};

use crate::kinds::HOST_TOPOLOGY_KEYS;
pub use crate::label_operator::LabelOperator;

/// Whether the selector matches these labels. An empty selector matches everything, and one with
/// an unknown operator nothing.
#[must_use]
pub fn matches_labels(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    matches_lookup(selector, |key| labels.get(key).map(String::as_str))
}

/// Like [`matches_labels`], for the labels of an object that has no type here.
#[must_use]
pub fn matches_json_labels(selector: &LabelSelector, labels: Option<&Map<String, Value>>) -> bool {
    matches_lookup(selector, |key| labels?.get(key)?.as_str())
}

fn matches_lookup<'a>(selector: &LabelSelector, label: impl Fn(&str) -> Option<&'a str>) -> bool {
    let mut equal = selector.match_labels.iter().flatten();
    let mut more = selector.match_expressions.iter().flatten();
    equal.all(|(key, value)| label(key) == Some(value))
        && more.all(|one| {
            let values = one.values.as_deref().unwrap_or_default();
            LabelOperator::parse(&one.operator)
                .is_some_and(|it| it.matches(values, label(&one.key)))
        })
}

/// Whether the selector has no requirement, and so matches everything.
#[must_use]
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector
        .match_labels
        .as_ref()
        .is_none_or(BTreeMap::is_empty)
        && selector
            .match_expressions
            .as_ref()
            .is_none_or(Vec::is_empty)
}

/// Returns the selector that requires these labels.
#[must_use]
pub fn selector_of(labels: Option<&BTreeMap<String, String>>) -> LabelSelector {
    LabelSelector {
        match_labels: labels.cloned(),
        match_expressions: None,
    }
}

/// Formats a selector as the parameter `labelSelector` takes it.
#[must_use]
pub fn format_selector(selector: &LabelSelector) -> String {
    let labels = selector.match_labels.iter().flatten();
    let labels = labels.map(|(key, value)| (key, format!("{key}={value}")));
    let expressions = selector.match_expressions.iter().flatten();
    let expressions = expressions.map(|one| (&one.key, format_requirement(one)));
    let mut terms: Vec<_> = labels.chain(expressions).collect();
    terms.sort_by_key(|(key, _)| *key);
    let terms: Vec<String> = terms.into_iter().map(|(_, text)| text).collect();
    terms.join(",")
}

fn format_requirement(requirement: &LabelSelectorRequirement) -> String {
    let key = &requirement.key;
    let mut values = requirement.values.clone().unwrap_or_default();
    values.sort();
    match requirement.operator.as_str() {
        "Exists" => key.clone(),
        "DoesNotExist" => format!("!{key}"),
        other => format!("{key} {} ({})", other.to_lowercase(), values.join(",")),
    }
}

/// Returns a label of the node with this name and these labels. The host's topology keys always
/// have the name as their value.
#[inline]
#[must_use]
pub fn node_label<'a>(
    name: &'a str,
    labels: &'a BTreeMap<String, String>,
    key: &str,
) -> Option<&'a str> {
    if HOST_TOPOLOGY_KEYS.contains(&key) {
        Some(name)
    } else {
        labels.get(key).map(String::as_str)
    }
}

/// Returns the terms of which a node must match one. `None` allows any node.
#[inline]
#[must_use]
pub fn required_node_terms(affinity: &Affinity) -> Option<&[NodeSelectorTerm]> {
    let nodes = affinity.node_affinity.as_ref()?;
    let required = &nodes.required_during_scheduling_ignored_during_execution;
    Some(&required.as_ref()?.node_selector_terms)
}

/// Whether the term matches the node with this name and these labels. An empty term matches nothing.
#[must_use]
pub fn matches_node(
    term: &NodeSelectorTerm,
    name: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    let expressions = term.match_expressions.iter().flatten();
    let fields = term.match_fields.iter().flatten();
    let mut required = expressions
        .map(|one| (one, node_label(name, labels, &one.key)))
        .chain(fields.map(|one| (one, (one.key == "metadata.name").then_some(name))))
        .peekable();
    required.peek().is_some()
        && required.all(|(one, value)| {
            let values = one.values.as_deref().unwrap_or_default();
            LabelOperator::parse_for_nodes(&one.operator)
                .is_some_and(|it| it.matches(values, value))
        })
}

/// Whether any of the tolerations matches the taint.
#[must_use]
pub fn tolerates(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|one| matches_taint(one, taint))
}

/// Returns for how many seconds a `NoExecute` taint is tolerated. `None` means forever.
#[must_use]
pub fn toleration_seconds(tolerations: &[Toleration], taint: &Taint) -> Option<u64> {
    if !tolerates(tolerations, taint) {
        return Some(0);
    }
    let matching = tolerations.iter().filter(|one| matches_taint(one, taint));
    let seconds = matching.filter_map(|one| one.toleration_seconds).min()?;
    Some(seconds.max(0).unsigned_abs())
}

fn matches_taint(toleration: &Toleration, taint: &Taint) -> bool {
    let [key, effect, value] = [&toleration.key, &toleration.effect, &toleration.value]
        .map(|text| text.as_deref().unwrap_or_default());
    let exists = toleration.operator.as_deref() == Some("Exists");
    // Another cluster can read what runs there, so a toleration of all taints does not cover that.
    let is_any = exists && key.is_empty() && taint.key != crate::kinds::agent_group::BORROWED;
    (effect.is_empty() || effect == taint.effect)
        && (key == taint.key || is_any)
        && (exists || value == taint.value.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn numbers_may_have_fractions_and_integers_are_exact() {
        for (value, bound, is_greater) in [
            ("12.4", "11", true),
            ("11", "11.0", false),
            ("9007199254740993", "9007199254740992", true),
            ("new", "11", false),
        ] {
            let found = LabelOperator::Greater.matches(&[bound.to_owned()], Some(value));
            assert_eq!(found, is_greater, "{value} > {bound}");
        }
    }

    #[test]
    fn a_label_selector_with_another_operator_matches_nothing() {
        for (operator, expected) in [("NotIn", true), ("Gt", false), ("Like", false)] {
            let requirement = json!({"key": "n", "operator": operator, "values": ["1"]});
            let selector = from_value(json!({"matchExpressions": [requirement]})).unwrap();
            let found = matches_json_labels(&selector, json!({"n": "2"}).as_object());
            assert_eq!(found, expected, "{operator}");
        }
    }

    #[test]
    fn toleration_matches_the_taints_it_names() {
        let taint = Taint {
            key: "gpu".to_owned(),
            value: Some("a100".to_owned()),
            effect: "NoSchedule".to_owned(),
            time_added: None,
        };
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "gpu", "operator": "Exists"}), true),
            (json!({"key": "gpu", "value": "a100"}), true),
            (json!({"key": "gpu"}), false),
            (json!({"key": "cpu", "operator": "Exists"}), false),
            (json!({"operator": "Exists", "effect": "NoExecute"}), false),
        ] {
            let reported = toleration.to_string();
            let one: Toleration = from_value(toleration).unwrap();
            assert_eq!(tolerates(&[one], &taint), expected, "{reported}");
        }
    }
}
