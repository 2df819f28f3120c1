//! Finds the topology keys of a task's placement rules.

use serde_json::Value;

use super::ValueAtPath;
use super::placement::{PREFERRED, REQUIRED};
use crate::kinds::HOST_TOPOLOGY_KEYS;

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
