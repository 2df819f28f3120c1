//! Identifies the entries of associative lists (sets and keyed lists), which are owned
//! individually.

use std::collections::BTreeMap;

use serde_json::Value;

use super::element::Element;
use super::literal::OrderedJson;
use super::types::{ListKeyField, ListRelation, MergeList};

/// Returns the path element that identifies an entry, or `None` if it has no identity.
#[must_use]
pub(crate) fn element(list: &MergeList, item: &Value) -> Option<Element> {
    match &list.relation {
        ListRelation::Atomic => None,
        ListRelation::Set => match item {
            Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                Some(Element::Value(OrderedJson(item.clone())))
            }
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        },
        ListRelation::Keyed(keys) => keyed(keys, item),
    }
}

/// The values of the key fields. A key field that is absent and has no default is left out.
fn keyed(keys: &[ListKeyField], item: &Value) -> Option<Element> {
    let fields = item.as_object()?;
    let mut found: Vec<_> = keys
        .iter()
        .filter_map(|key| {
            let value = fields.get(&key.name).or(key.default.as_ref())?;
            Some((key.name.as_str().into(), OrderedJson(value.clone())))
        })
        .collect();
    found.sort();
    (!found.is_empty()).then_some(Element::Key(found))
}

/// Groups the entries by path element. Entries without an identity are skipped.
#[must_use]
pub(crate) fn by_element<'v>(
    list: &MergeList,
    items: &'v [Value],
) -> BTreeMap<Element, Vec<&'v Value>> {
    let mut found: BTreeMap<Element, Vec<&Value>> = BTreeMap::new();
    for item in items {
        if let Some(element) = element(list, item) {
            found.entry(element).or_default().push(item);
        }
    }
    found
}
