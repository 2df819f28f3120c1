//! Converts placement constraints to node affinity, Pod affinity and topology spread.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, TopologySpreadConstraint,
};
use stoa_manifests::names;

use crate::field::SourceField;
use crate::template::TemplateBuilder;

const HOSTNAME: &str = "kubernetes.io/hostname";

const OPERATORS: [&str; 9] = [
    "UNIQUE", "CLUSTER", "IS", "EQ", "EQUALS", "GROUP_BY", "MAX_PER", "LIKE", "UNLIKE",
];

/// Values that a pattern may stand for.
const VALUES_MAX: usize = 256;

/// Converts a list of `[field, operator, value]`, or of objects with these three.
pub(crate) fn convert(pod: &mut TemplateBuilder, list: &SourceField<'_>) {
    for item in list.items() {
        let parts = if item.is_object() {
            vec![
                item.get(if item.has("attribute") {
                    "attribute"
                } else {
                    "fieldName"
                }),
                item.get("operator"),
                item.get("value"),
            ]
        } else {
            item.items()
        };
        let ([field, operator] | [field, operator, _]) = parts.as_slice() else {
            item.error("must be [FIELD, OPERATOR] or [FIELD, OPERATOR, VALUE]");
            continue;
        };
        let operator = operator
            .required_text()
            .and_then(|_| operator.choice(&OPERATORS));
        if let Some((key, operator)) = label_key(field).zip(operator) {
            let value = parts.get(2).and_then(SourceField::text);
            if let Err(message) = add(pod, key, operator, value.as_deref()) {
                item.error(message);
            }
        }
    }
}

fn label_key(field: &SourceField<'_>) -> Option<String> {
    let key = match field.required_text()?.as_str() {
        "hostname" | "@hostname" => HOSTNAME.to_owned(),
        "@region" => "topology.kubernetes.io/region".to_owned(),
        "@zone" => "topology.kubernetes.io/zone".to_owned(),
        attribute => attribute.to_owned(),
    };
    match names::label_key(&key) {
        Some(reason) => field.invalid(format!("{key:?} cannot be the label of a Node: {reason}")),
        None => Some(key),
    }
}

fn add(
    pod: &mut TemplateBuilder,
    key: String,
    operator: &str,
    value: Option<&str>,
) -> Result<(), String> {
    let term = PodAffinityTerm {
        label_selector: Some(pod.selector()),
        topology_key: key.clone(),
        ..PodAffinityTerm::default()
    };
    match (operator, value) {
        ("UNIQUE", _) | ("MAX_PER", Some("1")) => {
            let apart = pod
                .spec
                .affinity
                .get_or_insert_default()
                .pod_anti_affinity
                .get_or_insert_default();
            apart
                .required_during_scheduling_ignored_during_execution
                .get_or_insert_default()
                .push(term);
            if key != HOSTNAME {
                require(pod, key, "Exists", Vec::new())?;
            }
        }
        ("CLUSTER", None) => {
            let together = pod
                .spec
                .affinity
                .get_or_insert_default()
                .pod_affinity
                .get_or_insert_default();
            together
                .required_during_scheduling_ignored_during_execution
                .get_or_insert_default()
                .push(term);
        }
        ("GROUP_BY", count) => {
            spread(pod, term, count)?;
        }
        (_, None) => return Err(format!("{operator} needs a value")),
        ("MAX_PER", _) => {
            return Err(
                "MAX_PER above 1 has no counterpart in Stoa; GROUP_BY spreads the tasks evenly"
                    .to_owned(),
            );
        }
        ("LIKE", Some(".*" | ".+")) => require(pod, key, "Exists", Vec::new())?,
        ("UNLIKE", Some(".*" | ".+")) => require(pod, key, "DoesNotExist", Vec::new())?,
        ("LIKE" | "UNLIKE", Some(pattern)) => {
            let values = values_of(pattern).ok_or_else(|| {
                format!(
                    "the pattern {pattern:?} has no counterpart in Stoa; list the values as a|b|c, \
                     or give the agents an attribute and use IS"
                )
            })?;
            require(
                pod,
                key,
                if operator == "LIKE" { "In" } else { "NotIn" },
                values,
            )?;
        }
        (_, Some(value)) => require(pod, key, "In", vec![value.to_owned()])?,
    }
    Ok(())
}

/// Spreads the Pods that `term` selects over at least `count` of its domains.
fn spread(
    pod: &mut TemplateBuilder,
    term: PodAffinityTerm,
    count: Option<&str>,
) -> Result<(), String> {
    let count = count.map(|text| text.parse().ok().filter(|count| *count > 0));
    let min_domains = count.map(|count| count.ok_or("GROUP_BY takes a number of at least 1"));
    pod.spec
        .topology_spread_constraints
        .get_or_insert_default()
        .push(TopologySpreadConstraint {
            label_selector: term.label_selector,
            max_skew: 1,
            min_domains: min_domains.transpose()?,
            topology_key: term.topology_key,
            when_unsatisfiable: "DoNotSchedule".to_owned(),
            ..TopologySpreadConstraint::default()
        });
    Ok(())
}

/// Adds a requirement to the Pod's node affinity.
fn require(
    pod: &mut TemplateBuilder,
    key: String,
    operator: &str,
    values: Vec<String>,
) -> Result<(), String> {
    if let Some((value, reason)) = values
        .iter()
        .find_map(|value| Some((value, names::label_value(value)?)))
    {
        return Err(format!(
            "{value:?} cannot be the value of a Node's label: {reason}"
        ));
    }
    let nodes = pod
        .spec
        .affinity
        .get_or_insert_default()
        .node_affinity
        .get_or_insert_default();
    let required = nodes
        .required_during_scheduling_ignored_during_execution
        .get_or_insert_default();
    // Any term suffices, and all constraints must hold, so there is one term.
    let mut term: NodeSelectorTerm = required.node_selector_terms.pop().unwrap_or_default();
    term.match_expressions
        .get_or_insert_default()
        .push(NodeSelectorRequirement {
            key,
            operator: operator.to_owned(),
            values: Some(values).filter(|values| !values.is_empty()),
        });
    required.node_selector_terms.push(term);
    Ok(())
}

/// Lists the values that a pattern matches, if it has only alternatives, groups and classes such as
/// `[1-3]`. A dot stands for itself, as its authors mean in addresses and host names.
fn values_of(pattern: &str) -> Option<Vec<String>> {
    let mut chars = pattern
        .trim_start_matches('^')
        .trim_end_matches('$')
        .chars();
    // For each open group: the values before it, and its finished alternatives.
    let mut open = Vec::new();
    let mut finished = Vec::new();
    let mut values = vec![String::new()];
    while let Some(c) = chars.next() {
        let endings = match c {
            '(' => {
                let before = std::mem::replace(&mut values, vec![String::new()]);
                open.push((before, std::mem::take(&mut finished)));
                continue;
            }
            '|' => {
                finished.append(&mut values);
                values.push(String::new());
                continue;
            }
            ')' => {
                let endings = [finished, values].concat();
                (values, finished) = open.pop()?;
                endings
            }
            '[' => class(&chars.by_ref().take_while(|c| *c != ']').collect::<Vec<_>>())?,
            '\\' => vec![
                chars
                    .next()
                    .filter(|c| !c.is_ascii_alphanumeric())?
                    .to_string(),
            ],
            '*' | '+' | '?' | '{' | '^' | '$' => return None,
            c => vec![c.to_string()],
        };
        if finished.len() + values.len() * endings.len() > VALUES_MAX {
            return None;
        }
        let longer = values
            .iter()
            .flat_map(|start| endings.iter().map(move |end| format!("{start}{end}")));
        values = longer.collect();
    }
    open.is_empty().then(|| [finished, values].concat())
}

fn class(mut rest: &[char]) -> Option<Vec<String>> {
    let mut members = Vec::new();
    while let [first, others @ ..] = rest {
        let (last, others) = match others {
            ['-', last, others @ ..] => (last, others),
            others => (first, others),
        };
        if !first.is_ascii_alphanumeric() || !last.is_ascii_alphanumeric() {
            return None;
        }
        members.extend((*first..=*last).map(String::from));
        rest = others;
    }
    Some(members).filter(|members| !members.is_empty())
}
