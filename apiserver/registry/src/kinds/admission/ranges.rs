//! LimitRange.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, Milli, canonical};
use stoa_objects::status::StatusCause;

use super::{amounts_as_text, duplicate, items, items_mut, set_default, str_field};
use crate::admission::limits::{CONTAINER, TASK};

const TYPES: [&str; 4] = [CONTAINER, "PersistentVolumeClaim", "Pod", TASK];

const LISTS: [&str; 5] = [
    "min",
    "max",
    "default",
    "defaultRequest",
    "maxLimitRequestRatio",
];

/// Missing `default` is `max`; missing `defaultRequest` is `default`, else `min`.
pub(super) fn complete(object: &mut Value) {
    for item in items_mut(object, "/spec/limits") {
        for list in LISTS {
            amounts_as_text(item.get_mut(list));
        }
        if item
            .get("type")
            .is_some_and(|type_| type_ == TASK || type_ == CONTAINER)
        {
            default_from(item, "max", "default");
            default_from(item, "default", "defaultRequest");
            default_from(item, "min", "defaultRequest");
        }
    }
}

fn default_from(item: &mut Map<String, Value>, from: &str, to: &str) {
    let Some(Value::Object(known)) = item.get(from).cloned() else {
        return;
    };
    set_default(item, to, json!({}));
    if let Some(Value::Object(derived)) = item.get_mut(to) {
        for (name, amount) in known {
            if !derived.keys().any(|own| canonical(own) == canonical(&name)) {
                derived.insert(name, amount);
            }
        }
    }
}

/// Checks that types and names are known, and that amounts parse and do not contradict each other.
pub(super) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let mut types = Vec::new();
    for (n, item) in items(&object["spec"], "limits").iter().enumerate() {
        let path = format!("spec.limits[{n}]");
        let type_ = str_field(item, "type");
        if type_.is_empty() {
            causes.push(StatusCause::required(format!("{path}.type"), ""));
        } else if !TYPES.contains(&type_) && !type_.contains('/') {
            let text = format!("must be one of {}, or fully qualified", TYPES.join(", "));
            causes.push(StatusCause::invalid(
                format!("{path}.type"),
                &type_.into(),
                &text,
            ));
        } else if types.contains(&type_) {
            causes.push(duplicate(format!("{path}.type"), type_));
        }
        types.push(type_);
        check_item(item, &path, &mut causes);
    }
    causes
}

/// The name and the amount as written, and the amount, by canonical name.
type LimitRangeAmounts<'a> = BTreeMap<&'a str, (&'a str, &'a str, Milli)>;

/// Pairs of amounts of which the first must not exceed the second, with the field and text of
/// the error.
const ORDER: [(&str, &str, &str, &str, &str); 6] = [
    ("min", "max", "min", "min value", "max value"),
    (
        "min",
        "defaultRequest",
        "defaultRequest",
        "min value",
        "default request value",
    ),
    (
        "defaultRequest",
        "max",
        "defaultRequest",
        "default request value",
        "max value",
    ),
    (
        "defaultRequest",
        "default",
        "defaultRequest",
        "default request value",
        "default limit value",
    ),
    ("min", "default", "default", "min value", "default value"),
    ("default", "max", "default", "default value", "max value"),
];

/// A Task's resources may have any name, as in Mesos.
fn is_known_resource(type_: &str, name: &str) -> bool {
    let is_standard = [CPUS, MEM, DISK, GPUS, "storage"].contains(&canonical(name));
    type_ == TASK || is_standard || name.contains('/') || name.starts_with("hugepages-")
}

fn check_item(item: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let mut lists: BTreeMap<&str, LimitRangeAmounts<'_>> = BTreeMap::new();
    for list in LISTS {
        let entries = item.get(list).and_then(Value::as_object);
        for (name, amount) in entries.into_iter().flatten() {
            let text = amount.as_str().unwrap_or_default();
            if !is_known_resource(str_field(item, "type"), name) {
                let at = format!("{path}.{list}[{name}]");
                let text = "must be a standard resource type or fully qualified";
                causes.push(StatusCause::invalid(at, &name.as_str().into(), text));
            }
            match text.parse::<Milli>() {
                Ok(milli) => {
                    let amounts = lists.entry(list).or_default();
                    amounts.insert(canonical(name), (name, text, milli));
                }
                Err(error) => {
                    let at = format!("{path}.{list}[{name}]");
                    causes.push(StatusCause::invalid(at, amount, &error.to_string()));
                }
            }
        }
    }
    let names: BTreeSet<&str> = lists
        .values()
        .flat_map(|list| list.keys().copied())
        .collect();
    for name in names {
        let get = |list: &str| lists.get(list).and_then(|list| list.get(name)).copied();
        for (less, more, field, less_words, more_words) in ORDER {
            let Some((_, small, low)) = get(less) else {
                continue;
            };
            let Some((_, large, high)) = get(more) else {
                continue;
            };
            if low > high {
                let (name, value, _) = get(field).unwrap_or_default();
                let text = format!("{less_words} {small} is greater than {more_words} {large}");
                let at = format!("{path}.{field}[{name}]");
                causes.push(StatusCause::invalid(at, &value.into(), &text));
            }
        }
        if let Some((name, text, ratio)) = get("maxLimitRequestRatio")
            && Milli::from_units(1).is_some_and(|one| ratio < one)
        {
            let at = format!("{path}.maxLimitRequestRatio[{name}]");
            causes.push(StatusCause::invalid(
                at,
                &text.into(),
                &format!("ratio {text} is less than 1"),
            ));
        }
    }
}
