//! Decodes a protobuf message.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use crate::cursor::{ProtoFieldReader, ProtoWireValue};
use crate::error::ProtoDecodeError;
use crate::table::{
    ProtoCardinality, ProtoField, ProtoFieldType, ProtoMessageLayout, ProtoSchemaTable,
};

/// The limits and strictness of decoding one body.
#[derive(Clone, Copy, Debug)]
pub struct ProtoDecodeRules {
    /// Maximum number of values. Four bytes of protobuf can decode to a 700-byte object, so a limit
    /// on the body's size does not bound memory.
    pub values_max: usize,
    /// How many values a message counts, without its fields.
    pub message_values: usize,
    /// The error message for a body with more values.
    pub too_many_values: &'static str,
    /// Maximum nesting depth of messages.
    pub depth_max: usize,
    /// Whether a known field with the wrong wire type is an error, as in Go. Otherwise it is
    /// skipped like an unknown field, as in C++.
    pub rejects_wrong_wire_type: bool,
}

/// The result of decoding a body.
#[derive(Debug)]
pub struct DecodedMessage {
    /// The fields that were present. Bytes are in Base64, and enums are names.
    pub object: Map<String, Value>,
    /// False if a required field was still missing when the decoder reached the end of a message. A
    /// later fragment of the same message may have supplied the field, so the caller must check
    /// again.
    pub is_complete: bool,
}

/// Decodes a complete body. Unknown fields are skipped.
///
/// # Errors
/// The body is malformed, or breaks one of the rules.
pub fn read(
    table: &ProtoSchemaTable,
    layout: &ProtoMessageLayout,
    body: &[u8],
    rules: ProtoDecodeRules,
) -> Result<DecodedMessage, ProtoDecodeError> {
    let mut reader = ProtoDecoder {
        table,
        rules,
        values_left: rules.values_max,
        depth_left: rules.depth_max,
        is_complete: true,
    };
    let mut object = Map::new();
    reader.message(layout, body, &mut object)?;
    Ok(DecodedMessage {
        object,
        is_complete: reader.is_complete,
    })
}

/// Converts a double to JSON. Infinities are clamped to the largest finite values, and NaN gives
/// `None`.
#[must_use]
pub fn double_to_json(number: f64) -> Option<Value> {
    let number = number.clamp(f64::MIN, f64::MAX);
    serde_json::Number::from_f64(number).map(Value::Number)
}

struct ProtoDecoder<'t> {
    table: &'t ProtoSchemaTable,
    rules: ProtoDecodeRules,
    /// Remaining number of values allowed.
    values_left: usize,
    /// Remaining nesting depth allowed.
    depth_left: usize,
    is_complete: bool,
}

impl ProtoDecoder<'_> {
    /// Reads a message's fields into `object`. If an earlier fragment of the same message has
    /// already set fields, the new ones are merged with them.
    fn message(
        &mut self,
        layout: &ProtoMessageLayout,
        bytes: &[u8],
        object: &mut Map<String, Value>,
    ) -> Result<(), ProtoDecodeError> {
        let deep = || ProtoDecodeError::new("the message is nested too deeply");
        self.depth_left = self.depth_left.checked_sub(1).ok_or_else(deep)?;
        let mut cursor = ProtoFieldReader::new(bytes);
        while let Some((number, wire)) = cursor.next_field()? {
            if let Some(field) = layout.field_by_number(number) {
                self.field(layout, field, wire, object)
                    .map_err(|error| error.in_field(field.name))?;
            }
        }
        self.depth_left += 1;
        self.is_complete &= layout.has_required_fields(object);
        Ok(())
    }

    fn field(
        &mut self,
        layout: &ProtoMessageLayout,
        field: &ProtoField,
        wire: ProtoWireValue<'_>,
        object: &mut Map<String, Value>,
    ) -> Result<(), ProtoDecodeError> {
        let value = match (field.cardinality, field.type_, wire) {
            (ProtoCardinality::Repeated, ..) => {
                if let Some(Value::Array(list)) = object.get_mut(field.name) {
                    return self.repeated(field.type_, wire, list);
                }
                let mut list = Vec::new();
                self.repeated(field.type_, wire, &mut list)?;
                (!list.is_empty()).then_some(list.into())
            }
            (ProtoCardinality::Map, ..) => {
                let entry = self.map_entry(field.type_, wire)?;
                if let Some(Value::Object(map)) = object.get_mut(field.name) {
                    map.extend(entry);
                    return Ok(());
                }
                entry.map(|entry| Map::from_iter([entry]).into())
            }
            (
                ProtoCardinality::Singular,
                ProtoFieldType::Message(at),
                ProtoWireValue::Bytes(bytes),
            ) => {
                if let Some(Value::Object(present)) = object.get_mut(field.name) {
                    return self.message(self.table.layout(at), bytes, present);
                }
                self.value(field.type_, wire)?
            }
            (ProtoCardinality::Singular, ..) => self.value(field.type_, wire)?,
        };
        if let Some(value) = value {
            layout.set(object, field, value);
        }
        Ok(())
    }

    /// Appends values to a repeated field. Numbers may use protobuf's packed encoding.
    fn repeated(
        &mut self,
        type_: ProtoFieldType,
        wire: ProtoWireValue<'_>,
        list: &mut Vec<Value>,
    ) -> Result<(), ProtoDecodeError> {
        let packed = match (type_, wire) {
            (ProtoFieldType::Text | ProtoFieldType::Bytes | ProtoFieldType::Message(_), _) => None,
            (_number, ProtoWireValue::Bytes(bytes)) => Some(bytes),
            (
                _number,
                ProtoWireValue::Number(_) | ProtoWireValue::Double(_) | ProtoWireValue::Fixed32,
            ) => None,
        };
        let Some(bytes) = packed else {
            let value = self
                .value(type_, wire)
                .map_err(|error| error.at_index(list.len()))?;
            list.extend(value);
            return Ok(());
        };
        let mut cursor = ProtoFieldReader::new(bytes);
        while !cursor.is_empty() {
            let wire = if type_ == ProtoFieldType::Double {
                ProtoWireValue::Double(cursor.double()?)
            } else {
                ProtoWireValue::Number(cursor.varint()?)
            };
            list.extend(self.value(type_, wire)?);
        }
        Ok(())
    }

    /// Reads a map entry: a message with a key and a value, both optional.
    fn map_entry(
        &mut self,
        type_: ProtoFieldType,
        wire: ProtoWireValue<'_>,
    ) -> Result<Option<(String, Value)>, ProtoDecodeError> {
        let ProtoWireValue::Bytes(bytes) = wire else {
            return self.wrong_wire_type();
        };
        let mut key = String::new();
        let mut value = None;
        let mut cursor = ProtoFieldReader::new(bytes);
        while let Some((number, wire)) = cursor.next_field()? {
            match (number, wire) {
                (1, ProtoWireValue::Bytes(bytes)) => key = text(bytes)?.to_owned(),
                (2, wire) => {
                    let read = self
                        .value(type_, wire)
                        .map_err(|error| error.in_field(&key))?;
                    value = read.or(value);
                }
                _unknown => {}
            }
        }
        let value = match value {
            Some(value) => Some(value),
            None => self.value(type_, ProtoWireValue::Bytes(&[]))?,
        };
        Ok(value.map(|value| (key, value)))
    }

    /// Reads one value. Returns `None` if the wire type does not match the field or an enum number
    /// is unknown. Protobuf treats both cases as an unknown field.
    fn value(
        &mut self,
        type_: ProtoFieldType,
        wire: ProtoWireValue<'_>,
    ) -> Result<Option<Value>, ProtoDecodeError> {
        let many = || ProtoDecodeError::new(self.rules.too_many_values);
        let values = if matches!(type_, ProtoFieldType::Message(_)) {
            self.rules.message_values
        } else {
            1
        };
        self.values_left = self.values_left.checked_sub(values).ok_or_else(many)?;
        Ok(match (type_, wire) {
            (ProtoFieldType::Text, ProtoWireValue::Bytes(bytes)) => Some(text(bytes)?.into()),
            (ProtoFieldType::Bytes, ProtoWireValue::Bytes(bytes)) => {
                Some(STANDARD.encode(bytes).into())
            }
            (ProtoFieldType::Bool, ProtoWireValue::Number(number)) => Some((number != 0).into()),
            // Negative 32-bit integers are sign-extended to 64 bits on the wire.
            (ProtoFieldType::Int32, ProtoWireValue::Number(number)) => Some((number as i32).into()),
            (ProtoFieldType::Int64, ProtoWireValue::Number(number)) => Some((number as i64).into()),
            (ProtoFieldType::Uint32, ProtoWireValue::Number(number)) => {
                Some((number as u32).into())
            }
            (ProtoFieldType::Uint64, ProtoWireValue::Number(number)) => Some(number.into()),
            (ProtoFieldType::Enum(at), ProtoWireValue::Number(number)) => self
                .table
                .enum_values(at)
                .name(number as i32)
                .map(Value::from),
            (ProtoFieldType::Double, ProtoWireValue::Double(number)) => {
                let value = double_to_json(number)
                    .ok_or_else(|| ProtoDecodeError::new("NaN is not allowed"))?;
                Some(value)
            }
            (ProtoFieldType::Message(at), ProtoWireValue::Bytes(bytes)) => {
                let mut object = Map::new();
                self.message(self.table.layout(at), bytes, &mut object)?;
                Some(object.into())
            }
            _another => self.wrong_wire_type()?,
        })
    }

    fn wrong_wire_type<T>(&self) -> Result<Option<T>, ProtoDecodeError> {
        if self.rules.rejects_wrong_wire_type {
            return Err(ProtoDecodeError::new("wrong wire type for this field"));
        }
        Ok(None)
    }
}

/// Decodes the value of a string field.
///
/// # Errors
/// It is not UTF-8.
pub fn text(bytes: &[u8]) -> Result<&str, ProtoDecodeError> {
    std::str::from_utf8(bytes)
        .map_err(|error| ProtoDecodeError::new(format!("invalid UTF-8: {error}")))
}
