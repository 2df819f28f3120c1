//! Validates affinity, topology spread and tolerations. Their schemas come from Kubernetes and
//! accept any text or number, so this file rejects the values that the scheduler cannot honour.

use serde_json::Value;

use super::{SemanticValidator, ValueAtPath};
use crate::kinds::HOST_TOPOLOGY_KEYS;
use crate::schema::FieldError;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

const LABEL_OPERATORS: [&str; 4] = ["In", "NotIn", "Exists", "DoesNotExist"];
const NODE_OPERATORS: [&str; 6] = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];

/// Returns the field path and value of each topology key that names an agent attribute, in a Task
/// or a TaskGroup. Other kinds have none.
#[must_use]
pub fn attribute_topology_keys<'a>(kind: &str, object: &'a Value) -> Vec<(String, &'a str)> {
    let spec = ValueAtPath {
        path: "spec".to_owned(),
        value: &object["spec"],
    };
    let members = spec.field("tasks");
    let specs = match kind {
        "Task" => vec![spec],
        "TaskGroup" => members.items().map(|one| one.field("spec")).collect(),
        _ => Vec::new(),
    };
    let mut rules = Vec::new();
    for spec in &specs {
        rules.extend(task_affinity_terms(spec));
        rules.extend(spec.field("topologySpreadConstraints").items());
    }
    let keys = rules.iter().filter_map(|rule| {
        let key = rule.field("topologyKey");
        let name = key.text().filter(|key| !HOST_TOPOLOGY_KEYS.contains(key))?;
        Some((key.path, name))
    });
    keys.collect()
}

/// Returns the required and preferred terms of `podAffinity` and `podAntiAffinity`.
fn task_affinity_terms<'a>(spec: &ValueAtPath<'a>) -> Vec<ValueAtPath<'a>> {
    let mut terms = Vec::new();
    if spec.value.get("affinity").is_none() {
        return terms;
    }
    for name in ["podAffinity", "podAntiAffinity"] {
        let rules = spec.field("affinity").field(name);
        terms.extend(rules.field(REQUIRED).items());
        let preferred = rules.field(PREFERRED);
        terms.extend(preferred.items().map(|one| one.field("podAffinityTerm")));
    }
    terms
}

impl SemanticValidator {
    pub(super) fn placement(&mut self, spec: &ValueAtPath<'_>) {
        for spread in spec.field("topologySpreadConstraints").items() {
            self.spread(&spread);
        }
        for toleration in spec.field("tolerations").items() {
            self.known_word(&toleration.field("operator"), &["", "Equal", "Exists"]);
            let effects = ["", "NoSchedule", "PreferNoSchedule", "NoExecute"];
            self.known_word(&toleration.field("effect"), &effects);
        }
        if spec.value.get("affinity").is_some() {
            self.affinity(spec);
        }
    }

    fn spread(&mut self, spread: &ValueAtPath<'_>) {
        let (action, min_domains) = (
            spread.field("whenUnsatisfiable"),
            spread.field("minDomains"),
        );
        self.known_word(&action, &["DoNotSchedule", "ScheduleAnyway"]);
        self.positive(&spread.field("maxSkew"));
        self.positive(&min_domains);
        if !min_domains.value.is_null() && action.text() == Some("ScheduleAnyway") {
            self.invalid(&min_domains, "requires whenUnsatisfiable: DoNotSchedule");
        }
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            self.known_word(&spread.field(policy), &["Honor", "Ignore"]);
        }
        self.task_selector(spread);
    }

    fn affinity(&mut self, spec: &ValueAtPath<'_>) {
        for term in task_affinity_terms(spec) {
            self.task_selector(&term);
            self.operators(&term.field("namespaceSelector"), &LABEL_OPERATORS);
        }
        let affinity = spec.field("affinity");
        for name in ["nodeAffinity", "podAffinity", "podAntiAffinity"] {
            for preferred in affinity.field(name).field(PREFERRED).items() {
                self.positive(&preferred.field("weight"));
                self.node_term(&preferred.field("preference"));
            }
        }
        let required = affinity.field("nodeAffinity").field(REQUIRED);
        for term in required.field("nodeSelectorTerms").items() {
            self.node_term(&term);
        }
    }

    fn node_term(&mut self, term: &ValueAtPath<'_>) {
        self.operators(term, &NODE_OPERATORS);
        for field in term.field("matchFields").items() {
            self.known_word(&field.field("key"), &["metadata.name"]);
            self.known_word(&field.field("operator"), &NODE_OPERATORS);
        }
    }

    /// Validates how an affinity term or a spread constraint selects tasks.
    fn task_selector(&mut self, rule: &ValueAtPath<'_>) {
        let selector = rule.field("labelSelector");
        self.operators(&selector, &LABEL_OPERATORS);
        for name in ["matchLabelKeys", "mismatchLabelKeys"] {
            let keys = rule.field(name);
            if selector.value.is_null() && keys.items().next().is_some() {
                let reason = "requires a labelSelector, which may be empty: {}";
                self.errors.push(FieldError::forbidden(keys.path, reason));
            }
        }
    }

    fn operators(&mut self, selector: &ValueAtPath<'_>, known: &[&str]) {
        for expression in selector.field("matchExpressions").items() {
            self.known_word(&expression.field("operator"), known);
        }
    }

    fn known_word(&mut self, at: &ValueAtPath<'_>, known: &[&str]) {
        if at.text().is_some_and(|text| !known.contains(&text)) {
            let known: Vec<Value> = known.iter().map(|text| Value::from(*text)).collect();
            let error = FieldError::unsupported(at.path.clone(), at.value, &known);
            self.errors.push(error);
        }
    }

    fn positive(&mut self, at: &ValueAtPath<'_>) {
        if at.value.as_i64().is_some_and(|number| number < 1) {
            self.invalid(at, "must be greater than 0");
        }
    }
}
