//! Reads a JSON tree, and remembers the value at which decoding failed.
//!
//! Tracking paths in a wrapper would allocate for every key, or compile every decoder once more
//! for the failures. This reader only stores a reference when an error passes through it.

use std::cell::OnceCell;
use std::{ptr, slice};

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{DeserializeSeed, Error as _, Expected, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Result, Value, map};

/// A value to decode.
#[derive(Clone, Copy)]
pub(super) struct TreeReader<'a, 'de> {
    pub(super) value: &'de Value,
    /// Receives the innermost value that could not be decoded.
    pub(super) failed: &'a OnceCell<&'de Value>,
}

/// The rest of a list or an object, and the element that was reached last.
struct Children<'a, 'de, I> {
    rest: I,
    current: TreeReader<'a, 'de>,
}

/// A key of an object. JSON has numeric keys as strings.
struct KeyReader<'de>(&'de str);

/// Returns the path from `tree` to its part `target`, such as `.spec.ports[0]`.
pub(super) fn path_to(tree: &Value, target: &Value) -> Option<String> {
    if ptr::eq(tree, target) {
        return Some(String::new());
    }
    if let Value::Array(items) = tree {
        let mut items = items.iter().enumerate();
        return items.find_map(|(at, item)| Some(format!("[{at}]{}", path_to(item, target)?)));
    }
    let mut fields = tree.as_object()?.iter();
    fields.find_map(|(key, field)| Some(format!(".{key}{}", path_to(field, target)?)))
}

impl<'de> TreeReader<'_, 'de> {
    /// Inlined, a field's decoder would be compiled again for each struct and crate that has it.
    #[inline(never)]
    fn read<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        let result = seed.deserialize(self);
        if let Err(_error) = &result {
            let _inner_value_failed = self.failed.set(self.value);
        }
        result
    }

    #[cold]
    fn invalid_type(self, expected: &dyn Expected) -> Error {
        let found = match self.value {
            Value::Null => Unexpected::Unit,
            Value::Bool(flag) => Unexpected::Bool(*flag),
            Value::Number(number) => match number.as_i64() {
                Some(integer) => Unexpected::Signed(integer),
                None => Unexpected::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => Unexpected::Str(text),
            Value::Array(_) => Unexpected::Seq,
            Value::Object(_) => Unexpected::Map,
        };
        Error::invalid_type(found, expected)
    }
}

macro_rules! forward_to_value {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value> {
            self.value.$method($($name,)* visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for TreeReader<'_, 'de> {
    type Error = Error;

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.value.is_null() {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let Value::Array(items) = self.value else {
            return Err(self.invalid_type(&visitor));
        };
        let rest = items.iter();
        let current = self;
        visitor.visit_seq(Children { rest, current })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let Value::Object(fields) = self.value else {
            return Err(self.invalid_type(&visitor));
        };
        let rest = fields.iter();
        let current = self;
        visitor.visit_map(Children { rest, current })
    }

    /// Unlike `serde_json`, does not take a list of the fields' values for a struct.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    forward_to_value! {
        deserialize_any() deserialize_ignored_any() deserialize_unit() deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_f32() deserialize_f64() deserialize_bytes() deserialize_byte_buf()
        deserialize_char() deserialize_str() deserialize_string() deserialize_identifier()
        deserialize_unit_struct(name: &'static str) deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize) deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

impl<'de> SeqAccess<'de> for Children<'_, 'de, slice::Iter<'de, Value>> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(item) = self.rest.next() else {
            return Ok(None);
        };
        self.current.value = item;
        self.current.read(seed).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

impl<'de> MapAccess<'de> for Children<'_, 'de, map::Iter<'de>> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some((key, value)) = self.rest.next() else {
            return Ok(None);
        };
        self.current.value = value;
        seed.deserialize(KeyReader(key)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.current.read(seed)
    }
}

macro_rules! parse_key {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.0.parse::<serde_json::Number>()?.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for KeyReader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.0)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_enum(BorrowedStrDeserializer::new(self.0))
    }

    parse_key! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    forward_to_deserialize_any! {
        bool f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct
        map struct identifier ignored_any
    }
}
