//! An index of a resource's objects by the value of one field, so that a list with a field selector
//! reads only the matching objects. The API server's engine keeps it up to date.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use stoa_store::KvItem;

use super::field;
use crate::object;
use crate::registry::view::EVENT_SOURCE;

/// In place of a field's path: indexes each object under all of its labels, as `key=value`.
pub const EACH_LABEL: &str = "each label";

/// Store keys by field value. As in selectors, an object without the field has the empty value.
#[derive(Debug)]
pub struct FieldIndex {
    path: String,
    keys: HashMap<String, BTreeSet<Bytes>>,
    len: usize,
}

impl FieldIndex {
    /// Creates an empty index for the field at `path`.
    #[must_use]
    pub fn new(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            keys: HashMap::new(),
            len: 0,
        }
    }

    /// Returns the number of entries: one for each object, or for each label.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if no object is indexed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Updates the index for an object that changed from `old` to `new`.
    pub fn update(&mut self, old: Option<&KvItem>, new: Option<&KvItem>) {
        let old_values = old.map(|item| self.values(item));
        let new_values = new.map(|item| self.values(item));
        if old_values == new_values {
            return;
        }
        if let Some(old) = old
            && let Some(values) = old_values
        {
            values.iter().for_each(|value| self.remove(old, value));
        }
        if let Some(new) = new
            && let Some(values) = new_values
        {
            values.into_iter().for_each(|value| self.insert(new, value));
        }
    }

    /// Returns the sorted keys of the objects with this value.
    #[must_use]
    pub fn keys(&self, value: &str) -> Option<&BTreeSet<Bytes>> {
        self.keys.get(value)
    }

    fn insert(&mut self, item: &KvItem, value: String) {
        let added = self.keys.entry(value).or_default().insert(item.key.clone());
        self.len += usize::from(added);
    }

    fn remove(&mut self, item: &KvItem, value: &str) {
        let Some(keys) = self.keys.get_mut(value) else {
            return;
        };
        self.len -= usize::from(keys.remove(&item.key));
        if keys.is_empty() {
            self.keys.remove(value);
        }
    }

    fn values(&self, item: &KvItem) -> Vec<String> {
        if self.path != EACH_LABEL {
            return vec![stored_value(item, &self.path)];
        }
        let object = object::decode_labels(item);
        let labels = object["metadata"]["labels"]
            .as_object()
            .into_iter()
            .flatten();
        labels
            .map(|(key, value)| format!("{key}={}", field::text_of(value)))
            .collect()
    }
}

/// Returns the same as `field::value_at`, but from a stored object.
#[must_use]
pub fn stored_value(item: &KvItem, path: &str) -> String {
    if path.starts_with("spec.") || path.starts_with("status.") {
        value_in(&object::json_without_metadata(item), path)
    } else {
        value_in(object::stored_json(item), path)
    }
}

/// Returns the same as `field::value_at`, but from JSON text. Deserialises only the field at
/// `path`.
#[must_use]
pub(crate) fn value_in(text: &[u8], path: &str) -> String {
    if path == EVENT_SOURCE {
        return field::event_source(|path| value_in(text, path));
    }
    let steps: Vec<&str> = path.trim_start_matches('.').split('.').collect();
    let mut json = serde_json::Deserializer::from_slice(text);
    PathSeeker(&steps)
        .deserialize(&mut json)
        .unwrap_or_default()
}

/// Deserialises the value at the remaining path segments, and skips everything else.
struct PathSeeker<'a>(&'a [&'a str]);

impl<'de> DeserializeSeed<'de> for PathSeeker<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<String, D::Error> {
        if self.0.is_empty() {
            return Value::deserialize(json).map(|value| field::text_of(&value));
        }
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PathSeeker<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<String, A::Error> {
        let Some((wanted, rest)) = self.0.split_first() else {
            return Ok(String::new());
        };
        let mut found = String::new();
        while let Some(key) = map.next_key::<std::borrow::Cow<'de, str>>()? {
            if key == *wanted {
                found = map.next_value_seed(PathSeeker(rest))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<String, A::Error> {
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(String::new())
    }

    fn visit_bool<E>(self, _: bool) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_i64<E>(self, _: i64) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_u64<E>(self, _: u64) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_f64<E>(self, _: f64) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_str<E>(self, _: &str) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_unit<E>(self) -> Result<String, E> {
        Ok(String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn item(name: &str, agent: &Value) -> KvItem {
        KvItem {
            key: format!("/stoa.dev/tasks/a/{name}").into(),
            value: object::encode(&json!({
                "kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": name},
                "spec": {"env": [{"agent": "no"}], "agent": agent},
            })),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
        }
    }

    #[test]
    fn indexed_values_match_selector_values() {
        let object = json!({
            "metadata": {"name": "x\"y", "labels": {}}, "a": [1, {"b": 2}], "n": -5, "f": 1.50, "t": true,
            "z": null, "s": "x", "é": {"ü": "u"},
        });
        let text = object.to_string();
        for path in [
            "metadata.name",
            "metadata",
            "metadata.labels.x",
            "a",
            "a.b",
            "n",
            "f",
            "t",
            "z",
            "s",
            "s.x",
            "n.x",
            "t.x",
            "z.x",
            "f.x",
            "é.ü",
            "none",
            "",
        ] {
            let expected = field::value_at(&object, path);
            assert_eq!(value_in(text.as_bytes(), path), expected, "{path}");
        }
        for damaged in ["", "{", "[1", "{\"s\":"] {
            assert_eq!(value_in(damaged.as_bytes(), "s"), "");
        }
    }

    #[test]
    fn objects_are_reindexed_when_their_value_changes() {
        let mut cache = FieldIndex::new("spec.agent");
        let on = |cache: &FieldIndex, value: &str| cache.keys(value).map_or(0, BTreeSet::len);
        let a1 = item("x", &json!("a1"));
        let a2 = item("x", &json!("a2"));
        let none = item("y", &Value::Null);
        cache.update(None, Some(&a1));
        cache.update(None, Some(&none));
        assert_eq!((on(&cache, "a1"), on(&cache, ""), cache.len()), (1, 1, 2));
        cache.update(Some(&a1), Some(&a1));
        cache.update(Some(&a1), Some(&a2));
        assert_eq!((on(&cache, "a1"), on(&cache, "a2")), (0, 1));
        cache.update(Some(&a1), None);
        assert_eq!(cache.len(), 2, "it was not there");
        cache.update(Some(&a2), None);
        cache.update(Some(&none), None);
        assert!(cache.is_empty() && cache.keys.is_empty());
    }
}
