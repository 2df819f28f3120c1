//! Decodes an object without `metadata.managedFields`. No component of Stoa reads them from a watch,
//! and as a JSON tree they take more time and memory than the rest of a task.

use std::fmt;

use serde::de::{DeserializeSeed, IgnoredAny, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};

/// An object whose managedFields were skipped.
#[derive(Clone, Debug)]
pub(crate) struct WithoutManagedFields<K>(pub(crate) K);

impl<'de, K: Deserialize<'de>> Deserialize<'de> for WithoutManagedFields<K> {
    fn deserialize<D: Deserializer<'de>>(inner: D) -> Result<Self, D::Error> {
        K::deserialize(SkipPath(inner, &["metadata", "managedFields"])).map(Self)
    }
}

/// Wraps the deserializer, seed or visitor of a map, and hides the field at this path.
struct SkipPath<T>(T, &'static [&'static str]);

/// The entries of such a map.
struct SkipPathEntries<A> {
    entries: A,
    path: &'static [&'static str],
    /// Whether the path leads through the next value.
    is_on_path: bool,
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for SkipPath<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(SkipPath(visitor, self.1))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        visitor.visit_some(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for SkipPath<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(SkipPath(inner, self.1))
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for SkipPath<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(SkipPathEntries {
            entries,
            path: self.1,
            is_on_path: false,
        })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for SkipPathEntries<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        while let Some(name) = self.entries.next_key::<String>()? {
            self.is_on_path = name == self.path[0];
            if !self.is_on_path || self.path.len() > 1 {
                return seed.deserialize(name.into_deserializer()).map(Some);
            }
            self.entries.next_value::<IgnoredAny>()?;
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        match self.is_on_path {
            true => self
                .entries
                .next_value_seed(SkipPath(seed, &self.path[1..])),
            false => self.entries.next_value_seed(seed),
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodTemplate;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_the_managed_fields_of_the_object_itself_are_skipped() {
        let metadata = json!({
            "labels": {"managedFields": "x"}, "managedFields": [{"manager": "m"}], "name": "n",
        });
        let mut object = json!({
            "apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata,
            "template": {"metadata": metadata},
        });
        let text = object.to_string();
        object["metadata"]
            .as_object_mut()
            .unwrap()
            .remove("managedFields");

        let typed: WithoutManagedFields<PodTemplate> = serde_json::from_str(&text).unwrap();
        assert_eq!(json!(typed.0), object);
        let untyped: WithoutManagedFields<Value> = serde_json::from_str(&text).unwrap();
        assert_eq!(untyped.0, object);
    }
}
