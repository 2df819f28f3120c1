//! LimitRange: default resources of a namespace's tasks and Pods, and bounds for those and claims.
//!
//! Items of the type `Task` act as Kubernetes' LimitRanger does on items for containers.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_manifests::resources::{
    GPUS, MEM, Milli, ResourceList, amount_text, canonical, kubernetes_name, quantity_text,
};
use stoa_manifests::storage::STORAGE;
use stoa_objects::registry::builtin::admission::{LIMIT_RANGES, RAISE_LIMITS_ANNOTATION};
use stoa_objects::{keys, object, partial, partial_structs};

use crate::field::{Field, field};
use crate::staged_txn::StagedTxn;

/// The LimitRange item type that applies to tasks.
pub(crate) const TASK: &str = "Task";

/// The item type that applies to each container of a Pod.
pub(crate) const CONTAINER: &str = "Container";

const REQUESTS: Field<ResourceList> = field!(Task, spec.resources);
const LIMITS: Field<ResourceList> = field!(Task, spec.limits);

/// Quantities by resource name, as strings or numbers.
pub(crate) type Amounts = Map<String, Value>;

partial_structs! {
    /// An item of a LimitRange.
    pub(crate) struct LimitItem {
        r#type: String,
        min: Amounts,
        max: Amounts,
        default: Amounts,
        default_request: Amounts,
        max_limit_request_ratio: Amounts,
        /// From the annotation of its LimitRange.
        #[serde(skip)]
        raises_default: bool,
    }

    struct LimitRangeFields {
        metadata: LimitRangeMetadata,
        spec: LimitRangeSpecFields,
    }

    struct LimitRangeMetadata {
        annotations: BTreeMap<String, String>,
    }

    struct LimitRangeSpecFields {
        limits: Vec<LimitItem>,
    }

    /// The part of a task's spec that limits and quotas count.
    pub(crate) struct TaskAmounts {
        resources: Amounts,
        limits: Amounts,
    }
}

/// Returns the items of one type in a namespace's LimitRanges, ordered by object name.
#[must_use]
pub(crate) fn items_of(staged: &StagedTxn, namespace: &str, type_: &str) -> Vec<LimitItem> {
    let prefix = keys::object("", LIMIT_RANGES, Some(namespace), "");
    let ranges = staged
        .list(&prefix)
        .into_iter()
        .map(|item| object::decode(&item));
    let items = ranges.flat_map(|range| {
        let LimitRangeFields { metadata, spec } = partial::read(&range);
        let annotation = metadata.annotations.get(RAISE_LIMITS_ANNOTATION);
        let raises_default = annotation.is_some_and(|value| value == "true");
        spec.limits.into_iter().map(move |item| LimitItem {
            raises_default,
            ..item
        })
    });
    items.filter(|item| item.r#type == type_).collect()
}

/// Fills in the requests and limits that a task leaves out. The first range with a value wins.
pub(crate) fn apply_defaults(items: &[LimitItem], task: &mut Value) {
    for item in items {
        apply_field_defaults(&item.default, &LIMITS, task);
        apply_field_defaults(&item.default_request, &REQUESTS, task);
    }
}

/// Like [`apply_defaults`], with the items for containers. Their author did not know Tasks, so a
/// default is left out where it would contradict the task's own amounts.
pub(crate) fn apply_command_defaults(items: &[LimitItem], spec: &TaskSpec, task: &mut Value) {
    let requests = amounts_of(&spec.resources);
    let limits = amounts_of(&spec.limits);
    let filtered = |defaults: &Amounts, fits: &dyn Fn(&str, Milli) -> bool| {
        let parsed = amounts(defaults);
        let mut kept = defaults.clone();
        kept.retain(|name, _| {
            let name = canonical(name);
            parsed.get(name).is_some_and(|amount| fits(name, *amount))
        });
        kept
    };
    // A request for memory is already its limit.
    let fits_as_limit = |name: &str, limit: Milli| {
        let request = requests.get(name);
        request.is_none_or(|request| name != MEM && *request <= limit)
    };
    // A Mesos task requests exactly what its framework takes from an offer.
    let fits_as_request = |name: &str, request: Milli| {
        let is_below = limits.get(name).is_none_or(|limit| request <= *limit);
        spec.mesos.is_none() && !request.is_zero() && is_below
    };
    for item in items {
        apply_field_defaults(&filtered(&item.default, &fits_as_limit), &LIMITS, task);
        let requests = filtered(&item.default_request, &fits_as_request);
        apply_field_defaults(&requests, &REQUESTS, task);
    }
}

fn apply_field_defaults(defaults: &Amounts, field: &Field<ResourceList>, task: &mut Value) {
    if !field!(Task, spec).json(task).is_object() {
        return;
    }
    if !field.has_key(task) {
        field.set_json(task, json!({}));
    }
    let Some(Value::Object(present)) = field.json_mut(task) else {
        return;
    };
    for (name, amount) in defaults {
        let name = canonical(name);
        let is_allowed = field.path() != LIMITS.path() || name != GPUS;
        if is_allowed && !present.keys().any(|own| canonical(own) == name) {
            present.insert(name.to_owned(), amount.clone());
        }
    }
    if present.is_empty() {
        field.remove(task);
    }
}

/// Returns one message for each limit that the task's resources violate.
#[must_use]
pub(crate) fn violations(items: &[LimitItem], task: &Value) -> Vec<String> {
    let own: TaskAmounts = partial::read(field!(Task, spec).json(task));
    let requests = amounts(&own.resources);
    let mut limits = amounts(&own.limits);
    // Without an explicit limit, the agent limits memory to the request.
    if let Some(memory) = requests.get(MEM) {
        limits.entry(MEM.to_owned()).or_insert(*memory);
    }
    violations_of(items, &requests, &limits)
}

/// Returns one message for each limit that these requests and limits violate.
#[must_use]
pub(crate) fn violations_of(
    items: &[LimitItem],
    requests: &BTreeMap<String, Milli>,
    limits: &BTreeMap<String, Milli>,
) -> Vec<String> {
    // A task gets exactly the GPUs that it requests.
    let limit_of = |name: &str| match limits.get(name) {
        None if name == GPUS => requests.get(name),
        limit => limit,
    };
    let mut problems = Vec::new();
    for item in items {
        let type_ = &*item.r#type;
        for (name, least) in amounts(&item.min) {
            let request = (requests.get(&name), limit_of(&name));
            problems.extend(min_violation((type_, &name), least, request.0, request.1));
        }
        for (name, most) in amounts(&item.max) {
            let request = (requests.get(&name), limit_of(&name));
            problems.extend(max_violation((type_, &name), most, request.0, request.1));
        }
        for (name, ratio) in amounts(&item.max_limit_request_ratio) {
            let request = (requests.get(&name), limit_of(&name));
            problems.extend(ratio_violation((type_, &name), ratio, request.0, request.1));
        }
    }
    problems
}

/// Returns one message for each limit that a claim of this size violates.
#[must_use]
pub(crate) fn claim_violations(items: &[LimitItem], size: Milli) -> Vec<String> {
    let problems = items.iter().flat_map(|item| {
        let bounds = [
            (&item.min, "minimum", Ordering::Less),
            (&item.max, "maximum", Ordering::Greater),
        ];
        bounds.into_iter().filter_map(move |(list, word, outside)| {
            let bound = amounts(list).remove(STORAGE)?;
            (size.cmp(&bound) == outside).then(|| {
                let bound = bound.bytes_text();
let size = size.bytes_text();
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
pub(crate) fn amounts(list: &Amounts) -> BTreeMap<String, Milli> {
    let parsed = list.iter().filter_map(|(name, amount)| {
        let text = amount
            .as_str()
            .map_or_else(|| amount.to_string(), str::to_owned);
        Some((canonical(name).to_owned(), text.parse().ok()?))
    });
    parsed.collect()
}

/// Like [`amounts`], for a typed list.
pub(crate) fn amounts_of(list: &ResourceList) -> BTreeMap<String, Milli> {
    json!(list).as_object().map(amounts).unwrap_or_default()
}

/// Returns the name of a resource and the format of its amounts: Stoa's for a Task, and otherwise Kubernetes'.
fn words<'a>(type_: &str, name: &'a str) -> (&'a str, impl Fn(Milli) -> String + use<'a>) {
    let (shown, format): (_, fn(&str, Milli) -> String) = match type_ {
        "Task" => (name, amount_text),
        _ => (kubernetes_name(name), quantity_text),
    };
    (shown, move |amount| format(name, amount))
}

fn min_violation(
    (type_, name): (&str, &str),
    min: Milli,
    request: Option<&Milli>,
    limit: Option<&Milli>,
) -> Option<String> {
    let (name, text) = words(type_, name);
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
    let (name, text) = words(type_, name);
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
    let (name, _) = words(type_, name);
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
            json!({"type": TASK, "defaultRequest": {"cpus": "9"}}), ].map(|item| partial::read(&item));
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
        let item =
            |field: &str, value: Value| vec![partial::read(&json!({"type": TASK, field: value}))];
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
