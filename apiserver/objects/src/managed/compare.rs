//! Compares two values: which field paths were added, modified and removed (structured-merge-diff,
//! `typed/compare.go`).

use serde_json::{Map as Fields, Value};

use super::element::Element;
use super::entries::by_element;
use super::literal::json_equal;
use super::set::FieldSet;
use super::types::{Granularity, MergeList, MergeMap, MergeType};

/// The differences between two values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldChanges {
    /// In the new value only.
    pub added: FieldSet,
    /// In both, and different.
    pub modified: FieldSet,
    /// In the old value only.
    pub removed: FieldSet,
}

impl FieldChanges {
    /// True if nothing differs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }

    /// Returns the paths that the writer has set: those added or modified.
    #[must_use]
    pub fn written(&self) -> FieldSet {
        self.modified.clone().union(self.added.clone())
    }

    /// Adds the differences at and below a child path.
    pub fn add(&mut self, element: &Element, at: FieldDiff) {
        let is = |change| at.change == Some(change);
        for (set, member, below) in [
            (&mut self.added, is(FieldChangeKind::Added), at.below.added),
            (
                &mut self.modified,
                is(FieldChangeKind::Modified),
                at.below.modified,
            ),
            (
                &mut self.removed,
                is(FieldChangeKind::Removed),
                at.below.removed,
            ),
        ] {
            set.add(element.clone(), member, below);
        }
    }

    fn union(self, other: Self) -> Self {
        Self {
            added: self.added.union(other.added),
            modified: self.modified.union(other.modified),
            removed: self.removed.union(other.removed),
        }
    }
}

/// How the value at a path changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldChangeKind {
    /// It is new.
    Added,
    /// It has a different value.
    Modified,
    /// It no longer exists.
    Removed,
}

/// The differences at a path and below it.
#[derive(Debug, Default)]
pub struct FieldDiff {
    /// The change at the path itself.
    pub change: Option<FieldChangeKind>,
    /// The changes below it.
    pub below: FieldChanges,
}

impl FieldDiff {
    fn leaf(change: Option<FieldChangeKind>) -> Self {
        Self {
            change,
            below: FieldChanges::default(),
        }
    }
}

/// Compares the old and the new value at a path.
#[must_use]
pub(crate) fn compare(type_: &MergeType, old: Option<&Value>, new: Option<&Value>) -> FieldDiff {
    match (old, new) {
        (None, None) => FieldDiff::default(),
        (Some(before), None) => compare_as(type_.granularity(before), old, new),
        (None, Some(after)) => compare_as(type_.granularity(after), old, new),
        (Some(before), Some(after)) if before == after => FieldDiff::default(),
        (Some(before), Some(after)) => {
            let was = type_.granularity(before);
            let is = type_.granularity(after);
            let difference = compare_as(is, old, new);
            if was.is_same_kind(&is) {
                return difference;
            }
            let other = compare_as(was, old, new);
            FieldDiff {
                change: difference.change.or(other.change),
                below: difference.below.union(other.below),
            }
        }
    }
}

fn compare_as(granularity: Granularity<'_>, old: Option<&Value>, new: Option<&Value>) -> FieldDiff {
    let below = match granularity {
        Granularity::Leaf => return FieldDiff::leaf(leaf(old, new)),
        Granularity::Map(map) => match (fields(old), fields(new)) {
            (None, None) => return FieldDiff::leaf(leaf(old, new)),
            (before, after) => compare_maps(map, before, after, |_| true),
        },
        Granularity::List(list) => match (items(old), items(new)) {
            ([], []) => return FieldDiff::leaf(leaf(old, new)),
            (before, after) => compare_lists(list, before, after),
        },
    };
    let change = match (old, new) {
        (None, _) => Some(FieldChangeKind::Added),
        (_, None) => Some(FieldChangeKind::Removed),
        (Some(_), Some(_)) => None,
    };
    FieldDiff { change, below }
}

fn leaf(old: Option<&Value>, new: Option<&Value>) -> Option<FieldChangeKind> {
    match (old, new) {
        (None, _) => Some(FieldChangeKind::Added),
        (_, None) => Some(FieldChangeKind::Removed),
        (Some(old), Some(new)) => (!json_equal(old, new)).then_some(FieldChangeKind::Modified),
    }
}

/// Returns the fields of a non-empty map.
fn fields(value: Option<&Value>) -> Option<&Fields<String, Value>> {
    value?.as_object().filter(|fields| !fields.is_empty())
}

fn items(value: Option<&Value>) -> &[Value] {
    let items = value.and_then(Value::as_array);
    items.map_or(&[], Vec::as_slice)
}

/// Compares the fields for which `include` returns true.
pub(crate) fn compare_maps(
    map: &MergeMap,
    old: Option<&Fields<String, Value>>,
    new: Option<&Fields<String, Value>>,
    include: impl Fn(&str) -> bool,
) -> FieldChanges {
    let mut changes = FieldChanges::default();
    let before = old
        .into_iter()
        .flatten()
        .map(|(name, was)| (name, Some(was), new.and_then(|new| new.get(name))));
    let added = new
        .into_iter()
        .flatten()
        .filter(|(name, _)| old.is_none_or(|old| !old.contains_key(*name)));
    let all = before.chain(added.map(|(name, is)| (name, None, Some(is))));
    for (name, was, is) in all.filter(|(name, was, is)| include(name) && was != is) {
        let difference = compare(map.field(name), was, is);
        if difference.change.is_some() || !difference.below.is_empty() {
            changes.add(&Element::field(name), difference);
        }
    }
    changes
}

fn compare_lists(list: &MergeList, old: &[Value], new: &[Value]) -> FieldChanges {
    let mut changes = FieldChanges::default();
    let old = by_element(list, old);
    let mut new = by_element(list, new);
    for (element, was) in &old {
        let is = new.remove(element).unwrap_or_default();
        changes.add(element, compare_entries(list, was, &is));
        if was.len() > 1 && is.len() == 1 {
            // A single entry that replaces duplicates counts as new.
            changes.add(element, compare(list.item(), None, is.first().copied()));
        }
        if was.len() == 1 && is.len() > 1 {
            changes.add(element, compare(list.item(), was.first().copied(), None));
        }
    }
    for (element, is) in &new {
        changes.add(element, compare_entries(list, &[], is));
    }
    changes
}

/// Compares the list entries that share a path element. Duplicates are treated as one value.
fn compare_entries(list: &MergeList, was: &[&Value], is: &[&Value]) -> FieldDiff {
    match (was, is) {
        ([] | [_], [] | [_]) => compare(list.item(), was.first().copied(), is.first().copied()),
        ([_, _, ..], [_, _, ..]) => {
            let equal = was.len() == is.len() && was.iter().zip(is).all(|(a, b)| json_equal(a, b));
            FieldDiff::leaf((!equal).then_some(FieldChangeKind::Modified))
        }
        ([_, _, ..], _) => FieldDiff::leaf(Some(FieldChangeKind::Removed)),
        (_, [_, _, ..]) => FieldDiff::leaf(Some(FieldChangeKind::Added)),
    }
}
