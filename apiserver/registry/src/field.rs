//! Typed access to single fields of an object that stays JSON.
//!
//! Decoding an object, changing it and encoding it again would store the type's defaults as if the user
//! had written them. It would also fail for one bad field, and cost too much for a status report. So a
//! rule names a field by its path in the Rust type, and converts only that field:
//!
//! ```text
//! field!(Task, status?.process?.was_revocable).set(&mut task, true);
//! ```
//!
//! The compiler checks the path and the value's type. `?` enters an `Option`. The JSON keys are the names
//! in camel case, and this crate's tests check each path that they reach against the kind's schema.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::codec;

/// Returns the [`Field`] at a path in a type.
macro_rules! field {
    ($root:ident, $($path:tt)+) => {{
        const KEYS: &$crate::field::JsonPath = &$crate::field::JsonPath::of(stringify!($($path)+));
        const PATH: &str = KEYS.as_str();
        $crate::field::Field::new(stringify!($root), PATH, |root: $root| {
            let value = root.$($path)+;
            Some(value)
        })
    }};
}

pub(crate) use field;

/// A field of the type `T`. Null counts as absent.
#[derive(Debug)]
pub(crate) struct Field<T> {
    /// The name of the type in which the path starts.
    #[cfg_attr(not(test), allow(dead_code, reason = "tests find the schema by it"))]
    root: &'static str,
    path: &'static str,
    type_: PhantomData<fn() -> T>,
}

impl<T> Field<T> {
    /// For [`field`]. The function is never called: it makes the compiler check the path.
    pub(crate) const fn new<Root>(
        root: &'static str,
        path: &'static str,
        _: impl Fn(Root) -> Option<T> + Copy,
    ) -> Self {
        Self {
            root,
            path,
            type_: PhantomData,
        }
    }

    /// Returns the JSON keys, joined by dots.
    pub(crate) const fn path(&self) -> &'static str {
        self.path
    }

    /// Forgets the type, for a list of different fields.
    pub(crate) const fn untyped(&self) -> Field<Value> {
        Field {
            root: self.root,
            path: self.path,
            type_: PhantomData,
        }
    }

    /// Returns the field as it is, or null.
    pub(crate) fn json<'a>(&self, object: &'a Value) -> &'a Value {
        self.keys().fold(object, |outer, key| &outer[key])
    }

    /// Returns the field if its key exists.
    pub(crate) fn json_mut<'a>(&self, object: &'a mut Value) -> Option<&'a mut Value> {
        self.keys()
            .try_fold(object, |outer, key| outer.get_mut(key))
    }

    pub(crate) fn is_set(&self, object: &Value) -> bool {
        !self.json(object).is_null()
    }

    /// Like [`Self::is_set`], but also true for an explicit null.
    pub(crate) fn has_key(&self, object: &Value) -> bool {
        self.keys()
            .try_fold(object, |outer, key| outer.get(key))
            .is_some()
    }

    pub(crate) fn differs(&self, one: &Value, other: &Value) -> bool {
        self.json(one) != self.json(other)
    }

    /// Replaces the field, and creates the objects around it. Null removes it. Does nothing below a
    /// value that is not an object, which validation rejects.
    pub(crate) fn set_json(&self, object: &mut Value, value: Value) {
        if value.is_null() {
            self.remove(object);
        } else if let Some(place) = self.place(object) {
            *place = value;
        }
    }

    /// Makes the field of `to` what it is in `from`.
    pub(crate) fn copy(&self, from: &Value, to: &mut Value) {
        self.set_json(to, self.json(from).clone());
    }

    pub(crate) fn remove(&self, object: &mut Value) {
        let mut keys = self.keys();
        let name = keys.next_back().unwrap_or_default();
        if let Some(Value::Object(fields)) = keys.try_fold(object, |outer, key| outer.get_mut(key))
        {
            fields.remove(name);
        }
    }

    fn place<'a>(&self, object: &'a mut Value) -> Option<&'a mut Value> {
        self.keys().try_fold(object, entry)
    }

    fn keys(&self) -> impl DoubleEndedIterator<Item = &'static str> + use<T> {
        #[cfg(test)]
        tests::assert_in_schema(self.root, self.path);
        self.path.split('.')
    }
}

impl<T: DeserializeOwned> Field<T> {
    /// Returns `None` if the field is absent or does not decode.
    pub(crate) fn get(&self, object: &Value) -> Option<T> {
        let json = self.json(object);
        if json.is_null() {
            return None;
        }
        codec::from_value(json).ok()
    }

    /// Decodes a field that must exist.
    pub(crate) fn decode(&self, object: &Value) -> serde_json::Result<T> {
        codec::from_value(self.json(object))
    }
}

impl<T: Serialize> Field<T> {
    /// Like [`Self::set_json`].
    pub(crate) fn set(&self, object: &mut Value, value: impl Into<T>) {
        let value: T = value.into();
        self.set_json(object, json!(value));
    }

    pub(crate) fn set_or_remove(&self, object: &mut Value, value: Option<impl Into<T>>) {
        match value {
            Some(value) => self.set(object, value),
            None => self.remove(object),
        }
    }
}

impl Field<bool> {
    pub(crate) fn is_true(&self, object: &Value) -> bool {
        *self.json(object) == true
    }
}

impl Field<String> {
    /// Like [`Self::get`], without a copy.
    pub(crate) fn text<'a>(&self, object: &'a Value) -> Option<&'a str> {
        self.json(object).as_str()
    }
}

impl<T> Field<Vec<T>> {
    /// Returns the items as they are.
    pub(crate) fn items<'a>(&self, object: &'a Value) -> &'a [Value] {
        self.json(object).as_array().map_or(&[], Vec::as_slice)
    }
}

impl<T: Serialize> Field<BTreeMap<String, T>> {
    /// Sets one entry of the map.
    pub(crate) fn insert(&self, object: &mut Value, key: &str, value: &T) {
        if let Some(place) = self.place(object).and_then(|map| entry(map, key)) {
            *place = json!(value);
        }
    }
}

/// Returns the place of a key in an object, or in null, which becomes an object.
fn entry<'a>(outer: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    if outer.is_object() || outer.is_null() {
        Some(&mut outer[key])
    } else {
        None
    }
}

/// A Rust path that the compiler has turned into JSON keys.
#[derive(Debug)]
pub(crate) struct JsonPath {
    /// A longer path does not compile.
    bytes: [u8; 64],
    len: usize,
}

impl JsonPath {
    pub(crate) const fn of(rust: &str) -> Self {
        let mut path = Self {
            bytes: [0; 64],
            len: 0,
        };
        let mut rest = rust.as_bytes();
        let mut starts_word = false;
        while let [byte, tail @ ..] = rest {
            if byte.is_ascii_alphanumeric() || *byte == b'.' {
                path.bytes[path.len] = if starts_word {
                    byte.to_ascii_uppercase()
                } else {
                    *byte
                };
                path.len += 1;
            }
            starts_word = *byte == b'_';
            rest = tail;
        }
        path
    }

    pub(crate) const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.len).0) {
            Ok(text) => text,
            Err(_) => panic!("a path has only ASCII"),
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::Task;

    use super::*;

    /// Panics if the kind's schema lacks the path, because serde renames one of its fields.
    pub(super) fn assert_in_schema(root: &str, path: &str) {
        let (kind, start) = match root {
            "TaskSpec" => ("Task", "spec"),
            "GroupMember" => ("TaskGroup", "spec.tasks"),
            "Launched" => ("Offer", "status.launched"),
            "Volume" => ("Task", "spec.volumes"),
            "VolumeObject" => ("Volume", ""),
            kind => (kind, ""),
        };
        if path.starts_with("metadata.") {
            return;
        }
        let mut schema = crate::testing::resource(kind).schema().unwrap();
        for key in start.split_terminator('.').chain(path.split('.')) {
            schema = &schema.get("items").unwrap_or(schema)["properties"][key];
        }
        assert!(schema.is_object(), "{root} has no field {path}");
    }

    #[test]
    fn an_edit_changes_one_field_even_of_an_object_that_does_not_decode() {
        let mut task = json!({"spec": {"priority": "high", "agent": "a1"}});
        let was_revocable = field!(Task, status?.process?.was_revocable);
        assert_eq!(was_revocable.path(), "status.process.wasRevocable");
        assert_eq!(field!(Task, spec.priority).get(&task), None);

        was_revocable.set(&mut task, true);
        field!(Task, spec.agent?).set_or_remove(&mut task, None::<&str>);
        field!(Task, spec.network?.mode).remove(&mut task);

        let status = json!({"process": {"wasRevocable": true}});
        assert_eq!(
            task,
            json!({"spec": {"priority": "high"}, "status": status})
        );
    }

    #[test]
    fn a_parent_of_the_wrong_type_is_left_for_validation() {
        for spec in [json!([]), json!("text"), json!(1)] {
            let mut task = json!({"spec": spec});
            field!(Task, spec.killed).set(&mut task, true);
            assert_eq!(task, json!({"spec": spec}));
        }
    }
}
