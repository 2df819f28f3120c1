//! The three-way merge of `kubectl apply`, between the last-applied, the live and the wanted object.
//!
//! What the manifest sets is set, what it no longer sets is removed, and what others added is kept.
//! The lists of built-in kinds are merged by their keys, and any other list is replaced.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use stoa_manifests::codec;

use super::list::order_by_rank;
use crate::managed::last_applied::{BYTES_MAX, annotation};
use crate::managed::lists::{ListMergeType, MergeRules};
use crate::metadata::LAST_APPLIED;

/// The media type of a PATCH whose body is a manifest for [`apply`].
pub const MEDIA_TYPE: &str = "application/vnd.stoa.three-way-merge+json";

/// Applies a manifest to an object of this kind, and records it in the last-applied annotation.
pub fn apply(api_version: &str, kind: &str, object: &mut Value, manifest: &Value) {
    let last = last_applied(object).unwrap_or_default();
    let mut wanted = with_last_applied(manifest);
    // Another client may have written the same record with other escapes or in another order.
    if let Some(text) = annotation(object)
        && record(&last) == record(manifest)
    {
        annotations_mut(&mut wanted).insert(LAST_APPLIED.to_owned(), text.into());
    }
    if api_version == "apps/v1" {
        remove_unused_rolling_update(object, manifest);
    }
    merge(
        MergeRules::of_kind(api_version, kind),
        &last,
        object,
        &wanted,
    );
}

/// Returns the manifest with its own text in the annotation.
fn with_last_applied(manifest: &Value) -> Value {
    let mut object = record(manifest);
    let text = format!("{object}\n");
    annotations_mut(&mut object).insert(LAST_APPLIED.to_owned(), text.into());
    object
}

/// Returns the manifest that was last applied to an object.
#[must_use]
pub fn last_applied(object: &Value) -> Option<Value> {
    codec::from_str(annotation(object)?).ok()
}

/// Returns the object without the last-applied annotation. Like kubectl's record, it always has
/// the map `annotations`.
#[must_use]
pub fn record(object: &Value) -> Value {
    let mut object = object.clone();
    annotations_mut(&mut object).remove(LAST_APPLIED);
    object
}

/// Returns true if the annotations of an object are within the size limit.
#[must_use]
pub fn annotations_fit(object: &Value) -> bool {
    let all = object
        .pointer("/metadata/annotations")
        .and_then(Value::as_object);
    let size = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    all.into_iter().flatten().map(size).sum::<usize>() <= BYTES_MAX
}

/// Returns the merge patch (RFC 7396) that turns `from` into `to`.
#[must_use]
pub fn merge_patch(from: &Value, to: &Value) -> Map<String, Value> {
    let old = from.as_object().into_iter().flat_map(Map::keys);
    let removed = old.filter(|key| to.get(key).is_none());
    let mut patch: Map<_, _> = removed.map(|key| (key.clone(), Value::Null)).collect();
    for (key, new) in to.as_object().into_iter().flatten() {
        let change = match from.get(key) {
            Some(old) if old == new => continue,
            Some(old) if old.is_object() && new.is_object() => merge_patch(old, new).into(),
            Some(_) | None => new.clone(),
        };
        patch.insert(key.clone(), change);
    }
    patch
}

/// A StatefulSet or DaemonSet that changes to `OnDelete` must lose the defaults of `RollingUpdate`,
/// which no manifest has named. Kubernetes declares that only for a Deployment's strategy.
fn remove_unused_rolling_update(object: &mut Value, manifest: &Value) {
    let is_on_delete = |it: &Value| {
        it.pointer("/spec/updateStrategy/type")
            .is_some_and(|it| it == "OnDelete")
    };
    if is_on_delete(manifest)
        && !is_on_delete(object)
        && let Some(strategy) = object.pointer_mut("/spec/updateStrategy")
    {
        strategy.take();
    }
}

fn merge(rules: MergeRules, last: &Value, live: &mut Value, wanted: &Value) {
    if let Some(fields) = wanted.as_object()
        && !rules.is_replaced_by_patches()
    {
        merge_fields(rules, last, map_mut(live), fields);
    } else if wanted.is_array()
        && let Some(key) = rules.merge_key()
    {
        *live = merge_entries(rules, key, [last, live, wanted].map(entries)).into();
    } else {
        live.clone_from(wanted);
    }
}

fn merge_fields(
    rules: MergeRules,
    last: &Value,
    live: &mut Map<String, Value>,
    wanted: &Map<String, Value>,
) {
    let keeps_others = !rules.retains_keys() || wanted.values().all(Value::is_null);
    live.retain(|name, _| match wanted.get(name) {
        Some(value) => !value.is_null(),
        None => keeps_others && last.get(name).is_none(),
    });
    for (name, value) in wanted.iter().filter(|(_, value)| !value.is_null()) {
        let field = live.entry(name).or_insert(Value::Null);
        merge(rules.field(name), &last[name], field, value);
    }
}

/// Merges the last-applied, the live and the wanted list. The manifest decides the order of its
/// own entries.
fn merge_entries(rules: MergeRules, key: &str, lists: [&[Value]; 3]) -> Vec<Value> {
    let [last, live, wanted] = lists;
    let [last_ids, live_ids, wanted_ids] = entry_ids(rules, key, lists);
    let applied: BTreeMap<_, _> = last_ids.into_iter().zip(0..).collect();
    let mut ranks: BTreeMap<_, _> = wanted_ids.into_iter().zip(0..).collect();
    let merged = |id: &String, mut entry: Value, rank: usize| {
        let before = applied.get(id).map_or(&Value::Null, |n: &usize| &last[*n]);
        merge(rules, before, &mut entry, &wanted[rank]);
        (Some(rank), entry)
    };
    let mut all = Vec::new();
    for (id, entry) in live_ids.iter().zip(live) {
        match ranks.remove(id) {
            Some(rank) => all.push(merged(id, entry.clone(), rank)),
            None if applied.contains_key(id) => {}
            None => all.push((None, entry.clone())),
        }
    }
    all.extend(
        ranks
            .iter()
            .map(|(id, rank)| merged(id, Value::Null, *rank)),
    );
    order_by_rank(all)
}

/// Returns an id for each entry, which is unique in its list. It is the merge key. Entries that
/// share one, as a TCP and a UDP port may, also differ by the other keys, or else by their order.
fn entry_ids(rules: MergeRules, key: &str, lists: [&[Value]; 3]) -> [Vec<String>; 3] {
    let key_of = |entry: &Value| entry.get(key).unwrap_or(entry).to_string();
    let mut shared = BTreeSet::new();
    for list in lists {
        let mut seen = BTreeSet::new();
        shared.extend(
            list.iter()
                .map(key_of)
                .filter(|id| !seen.insert(id.clone())),
        );
    }
    let all_keys = match rules.list_type() {
        Some(ListMergeType::Keyed(keys)) => keys,
        Some(ListMergeType::Set) | None => Vec::new(),
    };
    lists.map(|list| {
        let mut counts = BTreeMap::<String, usize>::new();
        let id_of = |entry: &Value| {
            let mut id = key_of(entry);
            if shared.contains(&id) {
                let values = all_keys
                    .iter()
                    .filter_map(|(name, default)| entry.get(name).or(default.as_ref()));
                id.extend(values.map(|value| format!(" {value}")));
            }
            let count = counts.entry(id.clone()).or_default();
            *count += 1;
            format!("{id} {count}")
        };
        list.iter().map(id_of).collect()
    })
}

fn entries(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn annotations_mut(object: &mut Value) -> &mut Map<String, Value> {
    let metadata = map_mut(object).entry("metadata").or_insert(Value::Null);
    map_mut(
        map_mut(metadata)
            .entry("annotations")
            .or_insert(Value::Null),
    )
}

/// Returns the fields of a value, after replacing one that is no map by an empty map.
fn map_mut(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("it was just made a map")
}

#[cfg(test)]
mod tests;
