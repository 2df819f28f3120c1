//! Decodes a JSON message. The decoder is as lenient as Mesos (`protobuf.hpp` in stout), and
//! slightly more lenient for bytes fields.
//!
//! Unknown fields are skipped without being stored, so they take no memory, however large they are.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::{Map, Value};
use stoa_proto_codec::error::{ProtoDecodeError, ProtoErrorPath};
use stoa_proto_codec::read::{DecodedMessage, double_to_json};
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoFieldType, ProtoMessageLayout};

use super::{DEPTH_MAX, MAP_VALUES, TOO_MANY_VALUES, octets, table};

/// Decodes a complete body.
pub(super) fn read(
    layout: &'static ProtoMessageLayout,
    body: &[u8],
    values_max: usize,
) -> Result<DecodedMessage, ProtoDecodeError> {
    let mut state = JsonDecoderState {
        values_left: values_max,
        depth_left: DEPTH_MAX,
        is_complete: true,
        path: ProtoErrorPath::default(),
    };
    let root = RootMessageSeed {
        state: &mut state,
        layout,
    };
    let mut json = serde_json::Deserializer::from_slice(body);
    let object = root.deserialize(&mut json);
    match object.and_then(|object| json.end().map(|()| object)) {
        Ok(object) => Ok(DecodedMessage {
            object,
            is_complete: state.is_complete,
        }),
        Err(error) => Err(ProtoDecodeError {
            path: state.path,
            message: error.to_string(),
        }),
    }
}

struct JsonDecoderState {
    /// Remaining number of values allowed.
    values_left: usize,
    /// Remaining nesting depth allowed.
    depth_left: usize,
    is_complete: bool,
    /// The path of the error, if one occurred.
    path: ProtoErrorPath,
}

impl JsonDecoderState {
    /// Reads the fields of a message.
    fn read_object<'de, A: MapAccess<'de>>(
        &mut self,
        layout: &'static ProtoMessageLayout,
        mut entries: A,
    ) -> Result<Map<String, Value>, A::Error> {
        let deep = || A::Error::custom("the message is nested too deeply");
        self.depth_left = self.depth_left.checked_sub(1).ok_or_else(deep)?;
        let mut object = Map::new();
        while let Some(known) = entries.next_key_seed(FieldNameSeed(layout))? {
            let Some(field) = known else {
                entries.next_value::<IgnoredAny>()?;
                continue;
            };
            let slot = FieldValueSeed {
                state: self,
                field,
                is_element: false,
            };
            let value = entries.next_value_seed(slot);
            let value = value.inspect_err(|_error| self.path.prepend_field(field.name))?;
            if let Some(value) = value {
                layout.set(&mut object, field, value);
            }
        }
        self.depth_left += 1;
        self.is_complete &= layout.has_required_fields(&object);
        Ok(object)
    }
}

/// Deserializes the top-level message.
struct RootMessageSeed<'s> {
    state: &'s mut JsonDecoderState,
    layout: &'static ProtoMessageLayout,
}

impl<'de> DeserializeSeed<'de> for RootMessageSeed<'_> {
    type Value = Map<String, Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for RootMessageSeed<'_> {
    type Value = Map<String, Value>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Self::Value, A::Error> {
        self.state.read_object(self.layout, entries)
    }
}

/// Deserializes a JSON object key and looks up the schema field with that name. Yields `None` for
/// an unknown field.
struct FieldNameSeed(&'static ProtoMessageLayout);

impl<'de> DeserializeSeed<'de> for FieldNameSeed {
    type Value = Option<&'static ProtoField>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldNameSeed {
    type Value = Option<&'static ProtoField>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.field_by_name(name))
    }
}

/// Deserializes a field's value or one of its elements. Yields `None` for an unset field.
struct FieldValueSeed<'s> {
    state: &'s mut JsonDecoderState,
    field: &'static ProtoField,
    /// True for an element of a list or map.
    is_element: bool,
}

impl FieldValueSeed<'_> {
    /// Returns true if this seed reads a whole field, not one of its elements, and the field has
    /// the cardinality `count`.
    fn expects(&self, count: ProtoCardinality) -> bool {
        !self.is_element && self.field.cardinality == count
    }

    /// Returns the seed that deserializes one element of this list or map field.
    fn element_seed(&mut self) -> FieldValueSeed<'_> {
        FieldValueSeed {
            state: self.state,
            field: self.field,
            is_element: true,
        }
    }

    /// Converts a value that is not a list. If the field is repeated, the value becomes a
    /// one-element list, as in Mesos.
    fn convert_single<E: Error>(
        self,
        value: ConvertedValue,
        found: Unexpected<'_>,
    ) -> Result<Option<Value>, E> {
        match value {
            ConvertedValue::Invalid => Err(E::invalid_value(found, &self)),
            _ if self.expects(ProtoCardinality::Map) => Err(E::invalid_value(found, &self)),
            ConvertedValue::Unset => Ok(None),
            ConvertedValue::Valid(value) if self.expects(ProtoCardinality::Repeated) => {
                Ok(Some(vec![value].into()))
            }
            ConvertedValue::Valid(value) => Ok(Some(value)),
        }
    }

    /// Reads the entries of a map field.
    fn map<'de, A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Option<Value>, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = entries.next_value_seed(self.element_seed());
            let value = value.inspect_err(|_error| self.state.path.prepend_field(&key))?;
            if let Some(value) = value {
                map.insert(key, value);
            }
        }
        Ok((!map.is_empty()).then_some(Value::Object(map)))
    }
}

impl<'de> DeserializeSeed<'de> for FieldValueSeed<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        let many = || D::Error::custom(TOO_MANY_VALUES);
        self.state.values_left = self.state.values_left.checked_sub(1).ok_or_else(many)?;
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldValueSeed<'_> {
    type Value = Option<Value>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.expects(ProtoCardinality::Map) {
            return text.write_str("an object");
        }
        text.write_str(match self.field.type_ {
            ProtoFieldType::Text => "a string",
            ProtoFieldType::Bytes => "bytes in Base64",
            ProtoFieldType::Bool => "a boolean",
            ProtoFieldType::Int32 | ProtoFieldType::Int64 => "an integer",
            ProtoFieldType::Uint32 | ProtoFieldType::Uint64 => "a non-negative integer",
            ProtoFieldType::Double => "a number",
            ProtoFieldType::Enum(_) => "a known enum value",
            ProtoFieldType::Message(_) => "an object",
        })
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<Self::Value, E> {
        let fits = (self.field.type_ == ProtoFieldType::Bool).then_some(flag.into());
        self.convert_single(fits.into(), Unexpected::Bool(flag))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        let value = convert_number(self.field.type_, number.into(), number as f64);
        self.convert_single(value.into(), Unexpected::Unsigned(number))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Self::Value, E> {
        let value = convert_number(self.field.type_, number.into(), number as f64);
        self.convert_single(value.into(), Unexpected::Signed(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Self::Value, E> {
        let value = convert_number(self.field.type_, number as i128, number);
        self.convert_single(value.into(), Unexpected::Float(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let value = convert_string(self.field, text);
        self.convert_single(value, Unexpected::Str(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        if !self.expects(ProtoCardinality::Repeated) {
            return Err(A::Error::invalid_type(Unexpected::Seq, &self));
        }
        let mut list = Vec::new();
        for index in 0.. {
            let entry = entries.next_element_seed(self.element_seed());
            match entry.inspect_err(|_error| self.state.path.prepend_index(index))? {
                Some(Some(value)) => list.push(value),
                Some(None) => {}
                None => break,
            }
        }
        Ok((!list.is_empty()).then_some(Value::Array(list)))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Self::Value, A::Error> {
        // The map has been counted as one value. The next value fails if none is left.
        self.state.values_left = self.state.values_left.saturating_sub(MAP_VALUES - 1);
        if self.expects(ProtoCardinality::Map) {
            return self.map(entries);
        }
        let value = match self.field.type_ {
            ProtoFieldType::Message(at) => {
                let object = self.state.read_object(table().layout(at), entries)?;
                ConvertedValue::Valid(Value::Object(object))
            }
            // When they acknowledge an operation, some clients send its whole status. There the
            // uuid is a `UUID` message instead of bytes.
            ProtoFieldType::Bytes => {
                let mut uuid = self
                    .state
                    .read_object(table().layout_by_name("UUID"), entries)?;
                uuid.remove("value").into()
            }
            ProtoFieldType::Text
            | ProtoFieldType::Bool
            | ProtoFieldType::Int32
            | ProtoFieldType::Int64
            | ProtoFieldType::Uint32
            | ProtoFieldType::Uint64
            | ProtoFieldType::Double
            | ProtoFieldType::Enum(_) => ConvertedValue::Invalid,
        };
        self.convert_single(value, Unexpected::Map)
    }
}

/// The result of converting a non-list value to its field's type.
enum ConvertedValue {
    Valid(Value),
    /// The field stays unset.
    Unset,
    Invalid,
}

impl From<Option<Value>> for ConvertedValue {
    fn from(value: Option<Value>) -> Self {
        value.map_or(Self::Invalid, Self::Valid)
    }
}

/// Converts a JSON string to the field's type. A string is accepted for every field type except
/// messages.
fn convert_string(field: &ProtoField, text: &str) -> ConvertedValue {
    let value = match field.type_ {
        ProtoFieldType::Text => Some(text.into()),
        ProtoFieldType::Bytes => octets::decode(text).map(|bytes| octets::encode(&bytes).into()),
        ProtoFieldType::Bool => text.trim().parse::<bool>().ok().map(Value::from),
        ProtoFieldType::Enum(at) if table().enum_values(at).number(text).is_some() => {
            Some(text.into())
        }
        // Ignore an unknown value of an optional enum field, because a newer client may know more
        // values.
        ProtoFieldType::Enum(_) if !field.required => return ConvertedValue::Unset,
        ProtoFieldType::Enum(_) | ProtoFieldType::Message(_) => None,
        type_ @ (ProtoFieldType::Int32
        | ProtoFieldType::Int64
        | ProtoFieldType::Uint32
        | ProtoFieldType::Uint64
        | ProtoFieldType::Double) => {
            let text = text.trim();
            match text.parse::<i128>() {
                Ok(number) => convert_number(type_, number, number as f64),
                Err(_fraction) => {
                    let number = text.parse::<f64>().ok().filter(|number| !number.is_nan());
                    number.and_then(|number| convert_number(type_, number as i128, number))
                }
            }
        }
    };
    value.into()
}

/// Converts a number to the field's type. `integer` is the number's integer part, and `number` is
/// its value as a float.
fn convert_number(type_: ProtoFieldType, integer: i128, number: f64) -> Option<Value> {
    match type_ {
        ProtoFieldType::Double => double_to_json(number),
        ProtoFieldType::Int32 => i32::try_from(integer).ok().map(Value::from),
        ProtoFieldType::Int64 => i64::try_from(integer).ok().map(Value::from),
        ProtoFieldType::Uint32 => u32::try_from(integer).ok().map(Value::from),
        ProtoFieldType::Uint64 => u64::try_from(integer).ok().map(Value::from),
        ProtoFieldType::Text
        | ProtoFieldType::Bytes
        | ProtoFieldType::Bool
        | ProtoFieldType::Enum(_)
        | ProtoFieldType::Message(_) => None,
    }
}
