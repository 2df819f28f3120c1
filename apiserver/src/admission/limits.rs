//! LimitRange: default resources of a namespace's tasks and Pods, and bounds for those and claims.
//!
//! Items of the type `Task` act as Kubernetes' LimitRanger does on items for containers.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use manifests::resources::{MEM, Milli, amount_text, canonical};
use manifests::storage::STORAGE;
use objects::registry::builtin::admission::LIMIT_RANGES;
use objects::{keys, object};
use serde_json::{Map, Value, json};
use store::StoreView;

/// The LimitRange item type that applies to tasks.
pub(crate) const TASK: &str = "Task";

/// The item type that applies to each container of a Pod.
pub(crate) const CONTAINER: &str = "Container";

/// Returns the items of one type in a namespace's LimitRanges, ordered by object name.
#[must_use]
pub(crate) fn items_of(view: &StoreView, namespace: &str, type_: &str) -> Vec<Value> {
    let prefix = keys::object("", LIMIT_RANGES, Some(namespace), "");
    let ranges = view.prefix(&prefix).map(|item| object::decode(&item));
    let mut found = Vec::new();
    for mut range in ranges {
        let all = range
            .pointer_mut("/spec/limits")
            .and_then(Value::as_array_mut);
        found.extend(
            all.into_iter()
                .flatten()
                .filter(|item| item["type"] == type_)
                .map(Value::take),
        );
    }
    found
}

/// Fills in the requests and limits that a task leaves out. The first range with a value wins.
pub(crate) fn apply_defaults(items: &[Value], task: &mut Value) {
    for item in items {
        for (list, field) in [("default", "limits"), ("defaultRequest", "resources")] {
            if let Some(defaults) = item.get(list).and_then(Value::as_object) {
                apply_field_defaults(defaults, field, task);
            }
        }
    }
}

fn apply_field_defaults(defaults: &Map<String, Value>, field: &str, task: &mut Value) {
    let Some(spec) = task.get_mut("spec").and_then(Value::as_object_mut) else {
        return;
    };
    let place = spec.entry(field).or_insert_with(|| json!({}));
    let Some(present) = place.as_object_mut() else {
        return;
    };
    for (name, amount) in defaults {
        let name = canonical(name);
        if !present.keys().any(|own| canonical(own) == name) {
            present.insert(name.to_owned(), amount.clone());
        }
    }
    if present.is_empty() {
        spec.remove(field);
    }
}

/// Returns one message for each limit that the task's resources violate.
#[must_use]
pub(crate) fn violations(items: &[Value], task: &Value) -> Vec<String> {
    let requests = amounts(task.pointer("/spec/resources"));
    let mut limits = amounts(task.pointer("/spec/limits"));
    // Without an explicit limit, the agent limits memory to the request.
    if let Some(memory) = requests.get(MEM) {
        limits.entry(MEM.to_owned()).or_insert(*memory);
    }
    violations_of(items, &requests, &limits)
}

/// Returns one message for each limit that these requests and limits violate.
#[must_use]
pub(crate) fn violations_of(
    items: &[Value],
    requests: &BTreeMap<String, Milli>,
    limits: &BTreeMap<String, Milli>,
) -> Vec<String> {
    let mut problems = Vec::new();
    for item in items {
        let type_ = item["type"].as_str().unwrap_or(TASK);
        for (name, least) in amounts(item.get("min")) {
            let request = (requests.get(&name), limits.get(&name));
            problems.extend(min_violation((type_, &name), least, request.0, request.1));
        }
        for (name, most) in amounts(item.get("max")) {
            let request = (requests.get(&name), limits.get(&name));
            problems.extend(max_violation((type_, &name), most, request.0, request.1));
        }
        for (name, ratio) in amounts(item.get("maxLimitRequestRatio")) {
            let request = (requests.get(&name), limits.get(&name));
            problems.extend(ratio_violation((type_, &name), ratio, request.0, request.1));
        }
    }
    problems
}

/// Returns one message for each limit that a claim of this size violates.
#[must_use]
pub(crate) fn claim_violations(items: &[Value], size: Milli) -> Vec<String> {
    let bounds = [
        ("min", "minimum", Ordering::Less),
        ("max", "maximum", Ordering::Greater),
    ];
    let problems = items.iter().flat_map(|item| {
        bounds.into_iter().filter_map(move |(field, word, outside)| {
            let bound = amounts(item.get(field)).remove(STORAGE)?;
            (size.cmp(&bound) == outside).then(|| {
                let (bound, size) = (bound.bytes_text(), size.bytes_text());
                format!(
                    "{word} storage usage per PersistentVolumeClaim is {bound}, but request is {size}"
                )
            })
        })
    });
    problems.collect()
}

/// Parses a resource list, keyed by canonical name. Skips invalid quantities, which validation
/// reports.
pub(crate) fn amounts(list: Option<&Value>) -> BTreeMap<String, Milli> {
    let entries = list.and_then(Value::as_object).into_iter().flatten();
    let parsed = entries.filter_map(|(name, amount)| {
        let text = amount
            .as_str()
            .map_or_else(|| amount.to_string(), str::to_owned);
        Some((canonical(name).to_owned(), text.parse().ok()?))
    });
    parsed.collect()
}

fn min_violation(
    (type_, name): (&str, &str),
    min: Milli,
    request: Option<&Milli>,
    limit: Option<&Milli>,
) -> Option<String> {
    let text = |amount: Milli| amount_text(name, amount);
    let intro = format!("minimum {name} usage per {type_} is {}", text(min));
    match (request, limit) {
        (None, _) => Some(format!("{intro}.  No request is specified")),
        (Some(request), _) if *request < min => {
            Some(format!("{intro}, but request is {}", text(*request)))
        }
        (_, Some(limit)) if *limit < min => Some(format!("{intro}, but limit is {}", text(*limit))),
        (Some(_), Some(_) | None) => None,
    }
}

fn max_violation(
    (type_, name): (&str, &str),
    max: Milli,
    request: Option<&Milli>,
    limit: Option<&Milli>,
) -> Option<String> {
    let text = |amount: Milli| amount_text(name, amount);
    let intro = format!("maximum {name} usage per {type_} is {}", text(max));
    match (request, limit) {
        (_, None) => Some(format!("{intro}.  No limit is specified")),
        (_, Some(limit)) if *limit > max => Some(format!("{intro}, but limit is {}", text(*limit))),
        (Some(request), _) if *request > max => {
            Some(format!("{intro}, but request is {}", text(*request)))
        }
        (Some(_) | None, Some(_)) => None,
    }
}

fn ratio_violation(
    (type_, name): (&str, &str),
    ratio: Milli,
    request: Option<&Milli>,
    limit: Option<&Milli>,
) -> Option<String> {
    let intro = format!("{name} max limit to request ratio per {type_} is {ratio}");
    let named = |amount: Option<&Milli>| amount.copied().filter(|amount| !amount.is_zero());
    let Some(request) = named(request) else {
        return Some(format!(
            "{intro}, but no request is specified or request is 0"
        ));
    };
    let Some(limit) = named(limit) else {
        return Some(format!("{intro}, but no limit is specified or limit is 0"));
    };
    // limit / request > ratio / 1000, in whole numbers.
    if limit.as_u128() * 1_000 <= ratio.as_u128() * request.as_u128() {
        return None;
    }
    let provided = limit.as_u128() as f64 / request.as_u128() as f64;
    Some(format!("{intro}, but provided ratio is {provided:.6}"))
}

/// Joins several messages the way Kubernetes formats an aggregate error.
#[must_use]
pub(crate) fn aggregate(problems: &[String]) -> String {
    match problems {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(resources: &Value, limits: &Value) -> Value {
        json!({"spec": {"framework": "f", "resources": resources, "limits": limits}})
    }

    #[test]
    fn defaults_fill_unspecified_resources() {
        let items = [
            json!({"type": TASK, "default": {"mem": "64Mi"}, "defaultRequest": {"cpus": "0.1", "memory": "32Mi"}}),
            json!({"type": TASK, "defaultRequest": {"cpus": "9"}}),
        ];
        let mut bare = json!({"spec": {"framework": "f"}});
        apply_defaults(&items, &mut bare);
        assert_eq!(
            bare["spec"]["resources"],
            json!({"cpus": "0.1", "mem": "32Mi"})
        );
        assert_eq!(bare["spec"]["limits"], json!({"mem": "64Mi"}));
        let mut named = task(&json!({"cpu": 2}), &json!({}));
        apply_defaults(&items, &mut named);
        assert_eq!(named["spec"]["resources"], json!({"cpu": 2, "mem": "32Mi"}));
    }

    #[test]
    fn bounds() {
        let item = |field: &str, value: Value| vec![json!({"type": TASK, field: value})];
        for (items, resources, limits, expected) in [
            (
                item("min", json!({"cpus": "100m"})),
                json!({"cpus": "0.1"}),
                json!({}),
                vec![],
            ),
            (
                item("min", json!({"cpus": "100m"})),
                json!({"cpus": "50m"}),
                json!({}),
                vec!["minimum cpus usage per Task is 0.1, but request is 0.05"],
            ),
            (
                item("min", json!({"cpus": "1"})),
                json!({}),
                json!({}),
                vec!["minimum cpus usage per Task is 1.  No request is specified"],
            ),
            (
                item("max", json!({"cpus": "1"})),
                json!({"cpus": "1"}),
                json!({}),
                vec!["maximum cpus usage per Task is 1.  No limit is specified"],
            ),
            (
                item("max", json!({"mem": "1Gi"})),
                json!({"mem": "2Gi"}),
                json!({}),
                vec!["maximum mem usage per Task is 1Gi, but limit is 2Gi"],
            ),
            (
                item("maxLimitRequestRatio", json!({"mem": "2"})),
                json!({"mem": 1}),
                json!({"mem": 2}),
                vec![],
            ),
            (
                item("maxLimitRequestRatio", json!({"mem": "1.5"})),
                json!({"mem": 1}),
                json!({"mem": 2}),
                vec![
                    "mem max limit to request ratio per Task is 1.5, but provided ratio is 2.000000",
                ],
            ),
        ] {
            let found = violations(&items, &task(&resources, &limits));
            assert_eq!(found, expected);
        }
        assert_eq!(aggregate(&["a".into(), "b".into()]), "[a, b]");
    }
}
