//! Lists in strategic merge patches: replacement, merging as a set or by key, and ordering.

use std::collections::{HashMap, HashSet, VecDeque};

use serde_json::{Map, Value};
use stoa_manifests::value_budget;

use super::{
    ORDER_PREFIX, PATCH_DIRECTIVE, PatchContext, directive, duplicate_keys, merge_map,
    without_directives,
};
use crate::status::StatusError;

/// Returns the strings that a directive lists.
pub(super) fn directive_strings<'a>(
    directive: &str,
    value: &'a Value,
) -> Result<HashSet<&'a str>, StatusError> {
    let list = value
        .as_array()
        .and_then(|list| list.iter().map(Value::as_str).collect());
    let wrong = || StatusError::bad_request(format!("{directive} must be a list of strings"));
    list.ok_or_else(wrong)
}

/// Removes values from a list of primitives.
pub(super) fn delete_primitives(
    map: &mut Map<String, Value>,
    field: &str,
    directive: &str,
    value: &Value,
) -> Result<(), StatusError> {
    let Some(gone) = value.as_array() else {
        return Err(StatusError::bad_request(format!(
            "{directive} must be a list"
        )));
    };
    if let Some(Value::Array(present)) = map.get_mut(field) {
        let gone: HashSet<&Value> = gone.iter().collect();
        present.retain(|word| !gone.contains(word));
    }
    Ok(())
}

/// Merges the entries of a patch into the list `present`.
pub(super) fn merge(
    context: &PatchContext<'_>,
    present: &mut Value,
    entries: &[Value],
    order: Option<&Value>,
) -> Result<(), StatusError> {
    let Some(key) = context.merge_key() else {
        *present = Value::Array(entries.iter().map(strip_directives).collect());
        return Ok(());
    };
    if !present.is_array() {
        *present = Value::Array(Vec::new());
    }
    let Some(present) = present.as_array_mut() else {
        return Ok(());
    };
    context.visit(key_values(present, key))?;
    let stored: Vec<Value> = present.iter().map(|it| identity(it, key).clone()).collect();
    if key.is_empty() {
        add_primitives(present, entries);
    } else {
        merge_by_key(context, present, entries, key, order)?;
    }
    if order.is_none() {
        order_as_patched(present, &stored, entries, key);
    }
    sort(context, present, key, order)
}

/// The value of an entry's merge key. A list of primitives has none.
fn identity<'a>(entry: &'a Value, key: &str) -> &'a Value {
    if key.is_empty() { entry } else { &entry[key] }
}

fn key_values(entries: &[Value], key: &str) -> usize {
    entries
        .iter()
        .map(|it| value_budget::count(identity(it, key)))
        .sum()
}

/// Returns the positions of the entries by their merge key.
fn positions<'a>(entries: &'a [Value], key: &str) -> HashMap<&'a Value, VecDeque<usize>> {
    let mut found = HashMap::<_, VecDeque<_>>::new();
    for (n, entry) in entries.iter().enumerate() {
        found.entry(identity(entry, key)).or_default().push_back(n);
    }
    found
}

/// Orders a list as upstream does without `$setElementOrder`: the patch's entries keep their order,
/// and another entry goes before one of them only if it was stored before it. A new entry therefore
/// comes first. `stored` are the merge keys before the patch.
fn order_as_patched(present: &mut Vec<Value>, stored: &[Value], entries: &[Value], key: &str) {
    let entries = positions(entries, key);
    let stored = positions(stored, "");
    let in_patch = |entry: &Value| entries.get(identity(entry, key)).map(|all| all[0]);
    let in_stored = |entry: &Value| stored.get(identity(entry, key)).map(|all| all[0]);
    let (mut patched, others): (Vec<_>, Vec<_>) =
        present.drain(..).partition(|it| in_patch(it).is_some());
    patched.sort_by_cached_key(in_patch);
    let mut others = others.into_iter().peekable();
    for entry in patched {
        let position = in_stored(&entry);
        present.extend(std::iter::from_fn(|| {
            others.next_if(|it| in_stored(it) < position)
        }));
        present.push(entry);
    }
    present.extend(others);
}

fn strip_directives(value: &Value) -> Value {
    value
        .as_object()
        .map_or_else(|| value.clone(), without_directives)
}

fn add_primitives(present: &mut Vec<Value>, words: &[Value]) {
    let mut known: HashSet<&Value> = present.iter().collect();
    let new: Vec<Value> = words
        .iter()
        .filter(|word| known.insert(*word))
        .cloned()
        .collect();
    present.extend(new);
}

/// Merges entries by their merge key. An entry `{$patch: replace}` replaces the whole list, and
/// `{$patch: delete, key: ...}` removes one entry.
fn merge_by_key(
    context: &PatchContext<'_>,
    present: &mut Vec<Value>,
    entries: &[Value],
    key: &str,
    order: Option<&Value>,
) -> Result<(), StatusError> {
    let mut patch_op = Vec::with_capacity(entries.len());
    for entry in entries {
        let wrong =
            || StatusError::bad_request(format!("{} must be a list of objects", context.path));
        let entry = entry.as_object().ok_or_else(wrong)?;
        patch_op.push((directive(entry)?, entry));
    }
    if patch_op
        .iter()
        .any(|(patch_op, _)| *patch_op == Some("replace"))
    {
        let kept = patch_op.iter().filter(|(patch_op, _)| patch_op.is_none());
        *present = kept.map(|(_, entry)| without_directives(entry)).collect();
        return Ok(());
    }
    if let Some((_, entry)) = patch_op.iter().find(|(_, entry)| !entry.contains_key(key)) {
        let text = format!(
            "map: {} does not contain declared merge key: {key}",
            without_directives(entry)
        );
        return Err(StatusError::bad_request(text));
    }
    if !context.secondary_keys().is_empty() {
        // These entries are compared in pairs. That allows a patch of 2,000 ports.
        let ordered = order.and_then(Value::as_array).map_or(0, Vec::len);
        context.visit(entries.len() * (entries.len() + present.len() + ordered) / 16)?;
        return duplicate_keys::merge(context, present, &patch_op, key, order);
    }
    let stored: Vec<Value> = present.iter().map(|it| it[key].clone()).collect();
    let mut positions = positions(&stored, "");
    let mut deleted = HashSet::new();
    for (patch_op, entry) in patch_op {
        let same = positions.entry(&entry[key]).or_default();
        if patch_op == Some("delete") {
            deleted.extend(same.drain(..));
            continue;
        }
        let found = same.front().copied();
        if found.is_none() {
            same.push_back(present.len());
        }
        merge_entry(context, present, found, entry)?;
    }
    let kept = present
        .drain(..)
        .enumerate()
        .filter(|(n, _)| !deleted.contains(n));
    *present = kept.map(|(_, entry)| entry).collect();
    Ok(())
}

/// Merges a patch entry into the entry at `index`, or appends it if `index` is `None`.
pub(super) fn merge_entry(
    context: &PatchContext<'_>,
    present: &mut Vec<Value>,
    index: Option<usize>,
    entry: &Map<String, Value>,
) -> Result<(), StatusError> {
    let index = index.unwrap_or_else(|| {
        present.push(Value::Object(Map::new()));
        present.len() - 1
    });
    merge_map(context, &mut present[index], entry)
}

/// Applies `$setElementOrder` to lists whose entries the patch does not change.
pub(super) fn order_untouched(
    context: &PatchContext<'_>,
    map: &mut Map<String, Value>,
    patch: &Map<String, Value>,
) -> Result<(), StatusError> {
    for (directive, order) in patch.iter().filter(|(key, _)| *key != PATCH_DIRECTIVE) {
        let Some(field) = directive
            .strip_prefix(ORDER_PREFIX)
            .filter(|field| !patch.contains_key(*field))
        else {
            continue;
        };
        let below = context.child(field);
        if let Some(Value::Array(present)) = map.get_mut(field)
            && let Some(key) = below.merge_key()
        {
            sort(&below, present, key, Some(order))?;
        }
    }
    Ok(())
}

/// Sorts the entries that `$setElementOrder` lists. Each other entry stays behind its predecessor,
/// as upstream does for entries that exist only on the server.
fn sort(
    context: &PatchContext<'_>,
    present: &mut Vec<Value>,
    key: &str,
    order: Option<&Value>,
) -> Result<(), StatusError> {
    let Some(order) = order else {
        return Ok(());
    };
    let Some(order) = order.as_array() else {
        return Err(StatusError::bad_request(format!(
            "{ORDER_PREFIX}{} must be a list",
            context.path
        )));
    };
    context.visit(key_values(present, key))?;
    let mut wanted = positions(order, key);
    wanted.remove(&Value::Null);
    // Entries may share a merge key: the second such entry takes the key's second position in the
    // order.
    let ranks = present.iter().map(|entry| {
        let free = wanted.get_mut(identity(entry, key))?;
        if free.len() > 1 {
            free.pop_front()
        } else {
            free.front().copied()
        }
    });
    let ranks: Vec<_> = ranks.collect();
    *present = order_by_rank(ranks.into_iter().zip(present.drain(..)).collect());
    Ok(())
}

/// Sorts the entries that have a rank. Any other moves together with the entry before it.
pub(super) fn order_by_rank(entries: Vec<(Option<usize>, Value)>) -> Vec<Value> {
    let mut previous = None;
    let inherit = |(rank, entry): (Option<usize>, Value)| {
        previous = rank.or(previous);
        (previous, entry)
    };
    let mut ranked: Vec<_> = entries.into_iter().map(inherit).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, entry)| entry).collect()
}
