//! Merges a configuration into the live object (structured-merge-diff, `typed/merge.go`).
//! `prune.rs` removes fields.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Map as Fields, Value};

use super::element::Element;
use super::entries::element;
use super::types::{Granularity, MergeList, MergeMap, MergeType};

/// Returns the live value with all fields of the configuration merged in.
#[must_use]
pub fn merge(type_: &MergeType, live: Value, config: &Value) -> Value {
    let was = type_.granularity(&live);
    let is = type_.granularity(config);
    if !was.is_same_kind(&is) {
        return config.clone();
    }
    match (is, live) {
        (Granularity::Map(map), Value::Object(fields)) if !fields.is_empty() => {
            merge_maps(map, fields, config)
        }
        (Granularity::List(list), Value::Array(items)) if !items.is_empty() => {
            let config = config.as_array().map_or(&[][..], Vec::as_slice);
            merge_lists(list, items, config).into()
        }
        (Granularity::Leaf | Granularity::Map(_) | Granularity::List(_), live) => {
            // Both may be large.
            drop(live);
            config.clone()
        }
    }
}

/// Merges maps. A null in the configuration changes nothing.
fn merge_maps(map: &MergeMap, mut fields: Fields<String, Value>, config: &Value) -> Value {
    for (name, value) in config.as_object().into_iter().flatten() {
        let merged = match fields.remove(name) {
            Some(live) => merge(map.field(name), live, value),
            None => value.clone(),
        };
        fields.insert(name.clone(), merged);
    }
    fields.into()
}

/// A position in the live list.
enum LiveListSlot {
    /// An entry that only the live list has.
    LiveOnly(Value),
    /// An entry that both lists have.
    Shared(Element),
}

/// The live entries that are also in the configuration, by element. `None` for duplicates, which
/// the configuration replaces.
type SharedEntries = BTreeMap<Element, Option<Value>>;

fn split(
    list: &MergeList,
    live: Vec<Value>,
    wanted: &[Option<Element>],
) -> (Vec<LiveListSlot>, SharedEntries) {
    let wanted: BTreeSet<&Element> = wanted.iter().flatten().collect();
    let mut kept = SharedEntries::new();
    let mut slots = Vec::with_capacity(live.len());
    for item in live {
        slots.push(match element(list, &item) {
            Some(element) if wanted.contains(&element) => {
                let first = !kept.contains_key(&element);
                kept.insert(element.clone(), first.then_some(item));
                LiveListSlot::Shared(element)
            }
            Some(_) | None => LiveListSlot::LiveOnly(item),
        });
    }
    (slots, kept)
}

/// Merges lists. Shared entries take the configuration's order. Entries that only the live list has
/// keep their place among them, before new ones.
fn merge_lists(list: &MergeList, live: Vec<Value>, config: &[Value]) -> Vec<Value> {
    let wanted: Vec<_> = config.iter().map(|item| element(list, item)).collect();
    let (slots, mut kept) = split(list, live, &wanted);
    let mut slots = slots.into_iter().peekable();
    let mut due: VecDeque<&Element> = wanted.iter().flatten().collect();
    due.retain(|element| kept.contains_key(*element));
    let mut merged = Vec::new();
    for (element, item) in wanted.iter().zip(config) {
        let next = due.front().copied();
        let is_next =
            |slot: &LiveListSlot| matches!(slot, LiveListSlot::Shared(e) if Some(e) == next);
        // A shared entry that is not next in the configuration's order is skipped here.
        while let Some(slot) = slots.next_if(|slot| !is_next(slot)) {
            merged.extend(live_only(slot));
        }
        if element.is_some() && element.as_ref() == next {
            due.pop_front();
            slots.next();
        }
        let live = element.as_ref().and_then(|element| kept.remove(element)?);
        merged.push(match live {
            Some(live) => merge(list.item(), live, item),
            None => item.clone(),
        });
    }
    merged.extend(slots.filter_map(live_only));
    merged
}

fn live_only(slot: LiveListSlot) -> Option<Value> {
    match slot {
        LiveListSlot::LiveOnly(item) => Some(item),
        LiveListSlot::Shared(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managed::types::{ElementType, ListKeyField, ListRelation, MergeScalar};
    use serde_json::json;

    fn keyed() -> MergeType {
        let key = ListKeyField {
            name: "k".into(),
            default: None,
        };
        MergeType::list(MergeType::deduced(), ListRelation::Keyed(vec![key]))
    }

    #[test]
    fn maps() {
        let type_ = MergeType::deduced();
        for (live, config, merged) in [
            (
                json!({"a": 1, "b": 2}),
                json!({"b": 3, "c": 4}),
                json!({"a": 1, "b": 3, "c": 4}),
            ),
            (
                json!({"a": {"b": 1}}),
                json!({"a": {"c": 2}}),
                json!({"a": {"b": 1, "c": 2}}),
            ),
            (
                json!({"a": {"b": 1}}),
                json!({"a": null}),
                json!({"a": {"b": 1}}),
            ),
            (json!({"a": {}}), json!({"a": null}), json!({"a": null})),
            (json!({"a": {"b": 1}}), json!({"a": "x"}), json!({"a": "x"})),
            (json!({"a": [1, 2]}), json!({"a": [3]}), json!({"a": [3]})),
        ] {
            assert_eq!(
                merge(&type_, live.clone(), &config),
                merged,
                "{live} {config}"
            );
        }
        let atomic = MergeType::map(BTreeMap::new(), ElementType::Deduced, true);
        assert_eq!(
            merge(&atomic, json!({"a": 1}), &json!({"b": 1})),
            json!({"b": 1})
        );
    }

    #[test]
    fn sets_are_merged_in_the_order_of_the_configuration() {
        let set = MergeType::list(MergeType::scalar(MergeScalar::Text), ListRelation::Set);
        for (live, config, merged) in [
            ("", "a b", "a b"),
            ("a b", "", "a b"),
            ("a b", "c", "a b c"),
            ("a b c", "c a", "b c a"),
            ("a x b y", "b a", "x b y a"),
            ("a b x", "n a", "n a b x"),
            ("x a y b z", "a n b", "x a y n b z"),
            ("a a x", "a", "a x"),
        ] {
            let list = |text: &str| Value::from(text.split_whitespace().collect::<Vec<_>>());
            let found = merge(&set, list(live), &list(config));
            assert_eq!(found, list(merged), "{live} + {config}");
        }
    }

    #[test]
    fn keyed_entries_are_merged_field_by_field() {
        let live = json!([{"k": "a", "x": 1}, {"k": "b", "x": 2}]);
        let config = json!([{"k": "b", "y": 3}, {"k": "c"}]);
        let merged = json!([{"k": "a", "x": 1}, {"k": "b", "x": 2, "y": 3}, {"k": "c"}]);
        assert_eq!(merge(&keyed(), live, &config), merged);
    }
}
