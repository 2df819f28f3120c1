//! Encodes a protobuf message. Fields are written in order of their numbers, as other protobuf
//! encoders do.

use serde_json::{Map, Value};
use stoa_proto_codec::cursor::{WIRE_TYPE_BITS, WIRE_TYPE_I64, WIRE_TYPE_LEN, WIRE_TYPE_VARINT};
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoFieldType, ProtoMessageLayout};

use super::{octets, table};

/// Encodes a complete body.
pub(super) fn write(layout: &'static ProtoMessageLayout, value: &Value) -> Vec<u8> {
    let mut writer = ProtoEncoder::default();
    writer.message(layout, value.as_object());
    writer.out
}

/// Placeholder for a missing required field.
static MISSING: Value = Value::Null;

#[derive(Default)]
struct ProtoEncoder<'v> {
    out: Vec<u8>,
    /// A stack with the fields of all messages that are being written, innermost message last.
    /// Using one stack for all of them saves one allocation per message.
    fields: Vec<(&'static ProtoField, &'v Value)>,
}

impl<'v> ProtoEncoder<'v> {
    fn message(
        &mut self,
        layout: &'static ProtoMessageLayout,
        object: Option<&'v Map<String, Value>>,
    ) {
        let start = self.fields.len();
        for (name, value) in object.into_iter().flatten() {
            let field = layout.field_by_name(name).filter(|_field| !value.is_null());
            self.fields.extend(field.map(|field| (field, value)));
        }
        for field in layout.fields.iter().filter(|field| field.required) {
            let given = object.and_then(|object| object.get(field.name));
            if given.is_none_or(Value::is_null) {
                self.fields.push((field, &MISSING));
            }
        }
        let end = self.fields.len();
        self.fields[start..].sort_unstable_by_key(|(field, _value)| field.number);
        for at in start..end {
            let (field, value) = self.fields[at];
            self.field(*field, value);
        }
        self.fields.truncate(start);
    }

    fn field(&mut self, field: ProtoField, value: &'v Value) {
        match (field.cardinality, value) {
            (ProtoCardinality::Repeated, Value::Array(list)) => {
                list.iter().for_each(|entry| self.value(field, entry));
            }
            (ProtoCardinality::Map, Value::Object(map)) => {
                for (key, value) in map {
                    self.nested(field.number, |writer| {
                        writer.bytes(1, key.as_bytes());
                        writer.value(ProtoField { number: 2, ..field }, value);
                    });
                }
            }
            (ProtoCardinality::Map, _misfit) => {}
            (ProtoCardinality::Singular | ProtoCardinality::Repeated, value) => {
                self.value(field, value)
            }
        }
    }

    /// Writes one value. A value of the wrong type is omitted, or replaced with an empty one if the
    /// field is required.
    fn value(&mut self, field: ProtoField, value: &'v Value) {
        let ProtoField { number, .. } = field;
        let varint = match field.type_ {
            ProtoFieldType::Message(at) => {
                if value.is_object() || field.required {
                    let layout = table().layout(at);
                    self.nested(number, |writer| writer.message(layout, value.as_object()));
                }
                return;
            }
            ProtoFieldType::Text => {
                if let Some(text) = value.as_str().or(field.required.then_some("")) {
                    self.bytes(number, text.as_bytes());
                }
                return;
            }
            ProtoFieldType::Bytes => {
                let bytes = value.as_str().and_then(octets::decode);
                if let Some(bytes) = bytes.or(field.required.then(Vec::new)) {
                    self.bytes(number, &bytes);
                }
                return;
            }
            ProtoFieldType::Double => {
                if let Some(value) = value.as_f64().or(field.required.then_some(0.0)) {
                    self.tag(number, WIRE_TYPE_I64);
                    self.out.extend(value.to_le_bytes());
                }
                return;
            }
            ProtoFieldType::Enum(at) => {
                let names = table().enum_values(at);
                let given = value.as_str().and_then(|name| names.number(name));
                given
                    .or(field.required.then(|| names.default_number()))
                    .map(i64::from)
            }
            ProtoFieldType::Bool => value.as_bool().map(i64::from),
            ProtoFieldType::Int32
            | ProtoFieldType::Int64
            | ProtoFieldType::Uint32
            | ProtoFieldType::Uint64 => integer(value),
        };
        if let Some(value) = varint.or(field.required.then_some(0)) {
            self.tag(number, WIRE_TYPE_VARINT);
            self.varint(value as u64);
        }
    }

    fn bytes(&mut self, number: u32, bytes: &[u8]) {
        self.tag(number, WIRE_TYPE_LEN);
        self.varint(bytes.len() as u64);
        self.out.extend_from_slice(bytes);
    }

    /// Writes a nested message, then moves its length in front of it.
    fn nested(&mut self, number: u32, write: impl FnOnce(&mut Self)) {
        self.tag(number, WIRE_TYPE_LEN);
        let start = self.out.len();
        write(self);
        let end = self.out.len();
        self.varint((end - start) as u64);
        let length_bytes = self.out.len() - end;
        self.out[start..].rotate_right(length_bytes);
    }

    fn tag(&mut self, number: u32, wire_type: u64) {
        self.varint(u64::from(number << WIRE_TYPE_BITS) | wire_type);
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }
}

/// Converts a JSON value to an `i64`. Values above `i64::MAX` wrap around, so their bit pattern is
/// preserved.
fn integer(value: &Value) -> Option<i64> {
    let number = value.as_i64();
    let number = number.or_else(|| value.as_u64().map(|number| number as i64));
    number.or_else(|| value.as_f64().map(|number| number as i64))
}
