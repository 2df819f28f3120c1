//! Converts one message to JSON by its table.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Value};

use super::tables::{
    EitherAlternative, KubeFieldCardinality, KubeFieldType, KubeProtoField, KubeProtoMessage,
    KubeProtoTables,
};
use super::wire::{KubeProtoError, KubeWireReader, KubeWireValue, text};
use crate::object::DEPTH_MAX;

/// Maximum number of fields in one body. Two bytes of protobuf can expand to a hundred bytes of
/// JSON.
const FIELDS_MAX: usize = 1 << 19;

/// Reads a whole message into an object.
pub(super) fn read(
    tables: &KubeProtoTables,
    message: &KubeProtoMessage,
    bytes: &[u8],
    into: &mut Map<String, Value>,
) -> Result<(), KubeProtoError> {
    let mut decoder = ProtobufDecoder {
        tables,
        fields_left: FIELDS_MAX,
        depth_left: DEPTH_MAX - 1,
    };
    decoder.message(message, bytes, into)
}

struct ProtobufDecoder<'t> {
    tables: &'t KubeProtoTables,
    /// How many more fields are allowed.
    fields_left: usize,
    /// How many more levels are allowed.
    depth_left: usize,
}

impl ProtobufDecoder<'_> {
    fn message(
        &mut self,
        message: &KubeProtoMessage,
        bytes: &[u8],
        into: &mut Map<String, Value>,
    ) -> Result<(), KubeProtoError> {
        self.depth_left = self
            .depth_left
            .checked_sub(1)
            .ok_or(KubeProtoError::TooDeep)?;
        let mut reader = KubeWireReader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            self.fields_left = self
                .fields_left
                .checked_sub(1)
                .ok_or(KubeProtoError::TooManyFields)?;
            if let Some(field) = message.field(number) {
                self.field(field, wire, into)?;
            }
        }
        self.depth_left += 1;
        Ok(())
    }

    fn field(
        &mut self,
        field: &KubeProtoField,
        wire: KubeWireValue<'_>,
        into: &mut Map<String, Value>,
    ) -> Result<(), KubeProtoError> {
        match field.cardinality {
            KubeFieldCardinality::Singular => self.singular(field, wire, into),
            KubeFieldCardinality::Repeated => {
                let value = self.value(field, wire, None)?.unwrap_or_default();
                let list = into
                    .entry(field.name)
                    .or_insert_with(|| Value::Array(Vec::new()));
                let list = list
                    .as_array_mut()
                    .ok_or(KubeProtoError::WrongWireType(field.name))?;
                list.push(value);
                Ok(())
            }
            KubeFieldCardinality::Map => self.map_entry(field, wire, into),
            KubeFieldCardinality::Inline => {
                let (KubeFieldType::Message(at), KubeWireValue::Bytes(bytes)) = (field.type_, wire)
                else {
                    return Err(KubeProtoError::WrongWireType(field.name));
                };
                self.message(self.tables.message(at), bytes, into)
            }
        }
    }

    /// Sets a singular field. If it occurs again, a scalar is replaced and a message is merged.
    fn singular(
        &mut self,
        field: &KubeProtoField,
        wire: KubeWireValue<'_>,
        into: &mut Map<String, Value>,
    ) -> Result<(), KubeProtoError> {
        let present = into.remove(field.name);
        let value = self.value(field, wire, present)?;
        if let Some(value) = value.filter(|value| field.emit_empty || !is_zero(value)) {
            into.insert(field.name.to_owned(), value);
        }
        Ok(())
    }

    /// An entry of a map: a message of key (1) and value (2).
    fn map_entry(
        &mut self,
        field: &KubeProtoField,
        wire: KubeWireValue<'_>,
        into: &mut Map<String, Value>,
    ) -> Result<(), KubeProtoError> {
        let KubeWireValue::Bytes(bytes) = wire else {
            return Err(KubeProtoError::WrongWireType(field.name));
        };
        let (mut key, mut value) = ("", None);
        let mut reader = KubeWireReader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            match (number, wire) {
                (1, KubeWireValue::Bytes(bytes)) => key = text(bytes, field.name)?,
                (2, wire) => value = self.value(field, wire, value)?,
                _ => {}
            }
        }
        let value = match value {
            Some(value) => value,
            // Go always writes the value. Other clients leave an empty one out.
            None => self
                .value(field, KubeWireValue::Bytes(&[]), None)?
                .unwrap_or_default(),
        };
        let map = into.entry(field.name).or_insert_with(|| Map::new().into());
        let map = map
            .as_object_mut()
            .ok_or(KubeProtoError::WrongWireType(field.name))?;
        map.insert(key.to_owned(), value);
        Ok(())
    }

    /// Converts one value. Returns `None` if it represents an absent field.
    fn value(
        &mut self,
        field: &KubeProtoField,
        wire: KubeWireValue<'_>,
        present: Option<Value>,
    ) -> Result<Option<Value>, KubeProtoError> {
        let name = field.name;
        match (field.type_, wire) {
            (KubeFieldType::Text, KubeWireValue::Bytes(bytes)) => {
                Ok(Some(text(bytes, name)?.into()))
            }
            (KubeFieldType::Bytes, KubeWireValue::Bytes(bytes)) => {
                Ok(Some(STANDARD.encode(bytes).into()))
            }
            // Negative 32-bit numbers are written with 64 bits.
            (KubeFieldType::Int, KubeWireValue::Number(number)) => Ok(Some((number as i64).into())),
            (KubeFieldType::Bool, KubeWireValue::Number(number)) => Ok(Some((number != 0).into())),
            (KubeFieldType::Double, KubeWireValue::Double(number)) => Ok(Some(double(number))),
            (KubeFieldType::Time, KubeWireValue::Bytes(bytes)) => {
                time(bytes, name, "%Y-%m-%dT%H:%M:%SZ")
            }
            (KubeFieldType::MicroTime, KubeWireValue::Bytes(bytes)) => {
                time(bytes, name, "%Y-%m-%dT%H:%M:%S.%6fZ")
            }
            (KubeFieldType::Quantity, KubeWireValue::Bytes(bytes)) => {
                let quantity = single_string(bytes, name)?;
                Ok(Some(
                    if quantity.is_empty() { "0" } else { quantity }.into(),
                ))
            }
            (KubeFieldType::IntOrString, KubeWireValue::Bytes(bytes)) => {
                int_or_string(bytes, name).map(Some)
            }
            (KubeFieldType::Json, KubeWireValue::Bytes(bytes)) => json(bytes, name),
            (KubeFieldType::StringList, KubeWireValue::Bytes(bytes)) => {
                self.string_list(bytes, name).map(Some)
            }
            (KubeFieldType::Message(at), wire) => {
                let object = match present {
                    Some(Value::Object(object)) => object,
                    _ => Map::new(),
                };
                self.object(at, wire, object, name)
                    .map(|it| Some(it.into()))
            }
            (KubeFieldType::Either(at, other), KubeWireValue::Bytes(bytes)) => {
                self.either(at, other, bytes, name).map(Some)
            }
            _ => Err(KubeProtoError::WrongWireType(name)),
        }
    }

    /// Reads a message into an object.
    fn object(
        &mut self,
        at: usize,
        wire: KubeWireValue<'_>,
        mut object: Map<String, Value>,
        name: &'static str,
    ) -> Result<Map<String, Value>, KubeProtoError> {
        let KubeWireValue::Bytes(bytes) = wire else {
            return Err(KubeProtoError::WrongWireType(name));
        };
        self.message(self.tables.message(at), bytes, &mut object)?;
        Ok(object)
    }

    /// Decodes a union of a message and an alternative, of which JSON has only the one that is set.
    /// Go prefers a list to the message, and the message to the boolean.
    fn either(
        &mut self,
        at: usize,
        other: EitherAlternative,
        bytes: &[u8],
        name: &'static str,
    ) -> Result<Value, KubeProtoError> {
        let (mut one, mut many, mut flag) = (None, Vec::<Value>::new(), false);
        let (one_at, other_at) = if other == EitherAlternative::Bool {
            (2, 1)
        } else {
            (1, 2)
        };
        let mut reader = KubeWireReader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            self.fields_left = self
                .fields_left
                .checked_sub(1)
                .ok_or(KubeProtoError::TooManyFields)?;
            if number == one_at {
                one = Some(self.object(at, wire, one.unwrap_or_default(), name)?);
            } else if number == other_at {
                match (other, wire) {
                    (EitherAlternative::List, wire) => {
                        many.push(self.object(at, wire, Map::new(), name)?.into());
                    }
                    (EitherAlternative::StringList, KubeWireValue::Bytes(bytes)) => {
                        many.push(text(bytes, name)?.into())
                    }
                    (EitherAlternative::Bool, KubeWireValue::Number(number)) => flag = number != 0,
                    (EitherAlternative::StringList | EitherAlternative::Bool, _) => {
                        return Err(KubeProtoError::WrongWireType(name));
                    }
                }
            }
        }
        Ok(match (many.is_empty(), one, other) {
            (false, ..) => many.into(),
            (true, Some(one), _) => one.into(),
            (true, None, EitherAlternative::Bool) => flag.into(),
            (true, None, EitherAlternative::List | EitherAlternative::StringList) => Value::Null,
        })
    }

    /// A message with only `repeated string items = 1`, which JSON writes as a list.
    fn string_list(&mut self, bytes: &[u8], name: &'static str) -> Result<Value, KubeProtoError> {
        let mut words = Vec::new();
        let mut reader = KubeWireReader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            self.fields_left = self
                .fields_left
                .checked_sub(1)
                .ok_or(KubeProtoError::TooManyFields)?;
            if let (1, KubeWireValue::Bytes(bytes)) = (number, wire) {
                words.push(text(bytes, name)?.into());
            }
        }
        Ok(Value::Array(words))
    }
}

/// Converts a double as Go writes it: integers have no fraction. A number that JSON cannot express
/// becomes null.
fn double(number: f64) -> Value {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    if number.fract() == 0.0 && number.abs() <= EXACT {
        (number as i64).into()
    } else {
        number.into()
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Bool(flag) => !flag,
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

/// Decodes a time from seconds (1) and nanoseconds (2). An empty message is Go's zero time and
/// yields `None`.
fn time(bytes: &[u8], name: &'static str, format: &str) -> Result<Option<Value>, KubeProtoError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (mut seconds, mut nanos) = (0, 0);
    let mut reader = KubeWireReader::new(bytes);
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, KubeWireValue::Number(number)) => seconds = number as i64,
            (2, KubeWireValue::Number(number)) => nanos = number as i32,
            _ => {}
        }
    }
    let time = Timestamp::new(seconds, nanos).map_err(|_range| KubeProtoError::Time(name))?;
    Ok(Some(time.strftime(format).to_string().into()))
}

/// The text in field 1 of a message that has no other field.
fn single_string<'a>(bytes: &'a [u8], name: &'static str) -> Result<&'a str, KubeProtoError> {
    let mut found = "";
    let mut reader = KubeWireReader::new(bytes);
    while let Some((number, wire)) = reader.next()? {
        if let (1, KubeWireValue::Bytes(bytes)) = (number, wire) {
            found = text(bytes, name)?;
        }
    }
    Ok(found)
}

/// Type (1: 0 for a number, 1 for a string), number (2), string (3).
fn int_or_string(bytes: &[u8], name: &'static str) -> Result<Value, KubeProtoError> {
    let (mut is_text, mut number, mut word) = (false, 0, "");
    let mut reader = KubeWireReader::new(bytes);
    while let Some((at, wire)) = reader.next()? {
        match (at, wire) {
            (1, KubeWireValue::Number(type_)) => is_text = type_ == 1,
            (2, KubeWireValue::Number(value)) => number = value as i64,
            (3, KubeWireValue::Bytes(bytes)) => word = text(bytes, name)?,
            _ => {}
        }
    }
    Ok(if is_text { word.into() } else { number.into() })
}

/// JSON in field 1. serde_json bounds its depth.
fn json(bytes: &[u8], name: &'static str) -> Result<Option<Value>, KubeProtoError> {
    let text = single_string(bytes, name)?;
    if text.is_empty() {
        return Ok(None);
    }
    let value = serde_json::from_str(text).map_err(|_invalid| KubeProtoError::Json(name))?;
    Ok(Some(value))
}
