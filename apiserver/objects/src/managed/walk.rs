//! Collects the field paths that a value sets: every leaf and every list entry
//! (structured-merge-diff, `typed/tofieldset.go`).

use serde_json::{Map as Fields, Value};

use super::element::Element;
use super::entries::by_element;
use super::set::FieldSet;
use super::types::{Granularity, MergeList, MergeMap, MergeType};

/// The field paths that a value sets.
#[derive(Debug, Default)]
pub(crate) struct SpecifiedFields {
    /// Whether the value is a leaf.
    pub leaf: bool,
    /// The paths below it.
    pub below: FieldSet,
}

/// Returns the field paths that a value of this type sets.
#[must_use]
pub(crate) fn specified_fields(type_: &MergeType, value: &Value) -> SpecifiedFields {
    let below = match (type_.granularity(value), value) {
        (Granularity::Map(map), Value::Object(fields)) => specified_in_map(map, fields, |_| true),
        (Granularity::List(list), Value::Array(items)) => specified_in_list(list, items),
        (Granularity::Map(_) | Granularity::List(_), _) => FieldSet::default(),
        (Granularity::Leaf, _) => {
            return SpecifiedFields {
                leaf: true,
                below: FieldSet::default(),
            };
        }
    };
    SpecifiedFields { leaf: false, below }
}

/// Returns the paths set by those fields of a map for which `include` returns true.
pub(crate) fn specified_in_map(
    map: &MergeMap,
    fields: &Fields<String, Value>,
    include: impl Fn(&str) -> bool,
) -> FieldSet {
    let mut set = FieldSet::default();
    for (name, value) in fields.iter().filter(|(name, _)| include(name)) {
        let specified = specified_fields(map.field(name), value);
        let is_empty = value.is_null() || value.as_object().is_some_and(Fields::is_empty);
        // An undeclared field exists only because a manager set it, so it is a member.
        let member = specified.leaf || is_empty || !map.fields.contains_key(name);
        set.add(Element::field(name), member, specified.below);
    }
    set
}

fn specified_in_list(list: &MergeList, items: &[Value]) -> FieldSet {
    let mut set = FieldSet::default();
    for (element, found) in by_element(list, items) {
        let below = match found.as_slice() {
            [only] => specified_fields(list.item(), only).below,
            // Duplicate entries cannot be distinguished, so their parts have no owner.
            _ => FieldSet::default(),
        };
        set.add(element, true, below);
    }
    set
}
