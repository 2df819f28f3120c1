//! Removes the paths of a set from a value (structured-merge-diff, `typed/remove.go`), and decides
//! which fields an applier removes by omitting them (`merge/update.go`).

use serde_json::{Map as Fields, Value};

use super::element::Element;
use super::entries::element;
use super::set::FieldSet;
use super::types::{Granularity, MergeList, MergeMap, MergeType};
use super::walk::specified_fields;

/// Returns the value without the paths in the set, or `None` if nothing is left.
#[must_use]
pub(crate) fn remove(type_: &MergeType, value: Value, set: &FieldSet) -> Option<Value> {
    if set.is_empty() {
        return Some(value);
    }
    match (type_.granularity(&value), value) {
        (Granularity::Map(map), Value::Object(fields)) => remove_from_map(map, fields, set),
        (Granularity::List(list), Value::Array(items)) => remove_from_list(list, items, set),
        // An owner of a part of an atomic value owns all of it.
        (_, Value::Object(_) | Value::Array(_))
        | (Granularity::Map(_) | Granularity::List(_), _) => None,
        (Granularity::Leaf, plain) => Some(plain),
    }
}

fn remove_from_map(map: &MergeMap, fields: Fields<String, Value>, set: &FieldSet) -> Option<Value> {
    let mut left = Fields::new();
    for (name, value) in fields {
        let kept = match set.node(&Element::field(&name)) {
            Some(node) if node.member => None,
            Some(node) => remove(map.field(&name), value, &node.below),
            None => Some(value),
        };
        if let Some(value) = kept {
            left.insert(name, value);
        }
    }
    (!left.is_empty()).then_some(Value::Object(left))
}

fn remove_from_list(list: &MergeList, items: Vec<Value>, set: &FieldSet) -> Option<Value> {
    let mut left = Vec::with_capacity(items.len());
    for item in items {
        let node = element(list, &item).and_then(|element| set.node(&element));
        left.extend(match node {
            Some(node) if node.member => None,
            Some(node) => remove(list.item(), item, &node.below),
            None => Some(item),
        });
    }
    (!left.is_empty()).then_some(Value::Array(left))
}

/// Returns the set plus every declared field that has members below it. Owning the last value in a
/// declared field implies owning the field.
#[must_use]
pub(crate) fn with_declared_ancestors(type_: &MergeType, set: &FieldSet) -> FieldSet {
    let mut all = FieldSet::default();
    for node in set.nodes() {
        let map = type_.map.as_ref();
        let (declared, below) = match &node.element {
            Element::Field(name) => (
                map.is_some_and(|map| map.fields.contains_key(&**name)),
                map.and_then(|map| map.declared_field(name)),
            ),
            Element::Key(_) => (false, type_.list.as_ref().map(MergeList::item)),
            Element::Value(_) | Element::Index(_) => (false, None),
        };
        let nothing = MergeType::default();
        let below = with_declared_ancestors(below.unwrap_or(&nothing), &node.below);
        all.add(node.element.clone(), node.member || declared, below);
    }
    all
}

/// Removes the fields that the applier set last time and now omits, unless other managers own them.
///
/// `owned` contains the fields of all managers, including the applier's new ones.
#[must_use]
pub(crate) fn prune(type_: &MergeType, merged: Value, last: &FieldSet, owned: &FieldSet) -> Value {
    if last.difference(owned).is_empty() {
        return merged;
    }
    let owned = with_declared_ancestors(type_, owned);
    let last = with_declared_ancestors(type_, last);
    let all = with_declared_ancestors(type_, &specified_fields(type_, &merged).below);
    let bare = remaining_paths(type_, &merged, &last);
    // Removing a field removes everything below it. Paths are added back if they have an owner …
    let wanted = remaining_paths(type_, &merged, &all.difference(&bare.union(owned)));
    // … or if they did not belong to the applier.
    let gone = all.difference(&wanted).intersection(&last);
    remove(type_, merged, &gone).unwrap_or_else(|| Value::Object(Fields::new()))
}

fn remaining_paths(type_: &MergeType, value: &Value, without: &FieldSet) -> FieldSet {
    let left = remove(type_, value.clone(), without);
    let specified = left.map_or_else(FieldSet::default, |left| {
        specified_fields(type_, &left).below
    });
    with_declared_ancestors(type_, &specified)
}

/// Adapts a set to the current schema: if a value has become atomic, its parts are replaced by the
/// whole (`typed/reconcile_schema.go`).
#[must_use]
pub(crate) fn reconcile(type_: &MergeType, set: &FieldSet) -> FieldSet {
    let mut new = FieldSet::default();
    for node in set.nodes() {
        let below = match &node.element {
            Element::Field(name) => type_.map.as_ref().and_then(|map| map.declared_field(name)),
            Element::Key(_) | Element::Value(_) => type_.list.as_ref().map(MergeList::item),
            Element::Index(_) => None,
        };
        match below {
            Some(type_) if is_atomic(type_) && !node.below.is_empty() => {
                new.add(node.element.clone(), true, FieldSet::default());
            }
            Some(type_) => {
                let below = reconcile(type_, &node.below);
                new.add(node.element.clone(), node.member, below);
            }
            None => new.add(node.element.clone(), node.member, node.below.clone()),
        }
    }
    new
}

/// Adapts an applier's set to a schema whose atomic lists have become sets or keyed lists. A
/// manager that applied such a list owns all of its entries in `value`, and can remove them.
/// Metadata lists are skipped, since they have always been associative.
#[must_use]
pub(crate) fn expand(type_: &MergeType, set: &FieldSet, value: &Value) -> FieldSet {
    let Some(map) = &type_.map else {
        return set.clone();
    };
    let Some(fields) = value.as_object() else {
        return set.clone();
    };

    let mut new = FieldSet::default();
    for node in set.nodes() {
        let found = match &node.element {
            Element::Field(name) if &**name != "metadata" => {
                map.declared_field(name).zip(fields.get(&**name))
            }
            Element::Field(_) | Element::Key(_) | Element::Value(_) | Element::Index(_) => None,
        };
        let (member, below) = match found {
            Some((type_, value)) if node.below.is_empty() && value.is_array() => {
                let entries = specified_fields(type_, value).below;
                (entries.is_empty(), entries)
            }
            Some((type_, value)) => (node.member, expand(type_, &node.below, value)),
            None => (node.member, node.below.clone()),
        };
        new.add(node.element.clone(), member, below);
    }
    new
}

fn is_atomic(type_: &MergeType) -> bool {
    match (&type_.map, &type_.list) {
        (Some(map), _) => map.atomic,
        (None, Some(list)) => list.is_atomic(),
        (None, None) => false,
    }
}
