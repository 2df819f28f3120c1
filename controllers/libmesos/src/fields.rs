//! For tests: writes and reads protobuf fields by their numbers in Mesos's `.proto` files, so that
//! the tests check the declarations of `proto.rs` instead of sharing them.

use prost::encoding::{self, WireType, decode_key, decode_varint};

/// A message under construction.
#[derive(Debug, Default)]
pub(crate) struct ProtoBuilder(Vec<u8>);

impl ProtoBuilder {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Adds a string, bytes or a nested message.
    pub(crate) fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        encoding::bytes::encode(field, &value.as_ref().to_vec(), &mut self.0);
        self
    }

    /// Adds an integer, an enum or a boolean.
    pub(crate) fn number(mut self, field: u32, value: u64) -> Self {
        encoding::uint64::encode(field, &value, &mut self.0);
        self
    }

    pub(crate) fn double(mut self, field: u32, value: f64) -> Self {
        encoding::double::encode(field, &value, &mut self.0);
        self
    }

    pub(crate) fn build(self) -> Vec<u8> {
        self.0
    }
}

/// Returns every value of a field that has this type, without its key and length.
fn values(mut message: &[u8], field: u32, kind: WireType) -> impl Iterator<Item = &[u8]> {
    let fields = std::iter::from_fn(move || {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let length = match wire_type {
            WireType::Varint => message.iter().position(|byte| *byte < 0x80)? + 1,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => decode_varint(&mut message).ok()? as usize,
            WireType::ThirtyTwoBit | WireType::StartGroup | WireType::EndGroup => return None,
        };
        Some(((number, wire_type), message.split_off(..length)?))
    });
    fields.filter_map(move |(key, value)| (key == (field, kind)).then_some(value))
}

pub(crate) fn repeated(message: &[u8], field: u32) -> impl Iterator<Item = &[u8]> {
    values(message, field, WireType::LengthDelimited)
}

/// Returns the last value of a field, as protobuf parsers do.
pub(crate) fn bytes(message: &[u8], field: u32) -> Option<&[u8]> {
    repeated(message, field).last()
}

pub(crate) fn text(message: &[u8], field: u32) -> Option<String> {
    String::from_utf8(bytes(message, field)?.to_vec()).ok()
}

pub(crate) fn number(message: &[u8], field: u32) -> Option<u64> {
    decode_varint(&mut values(message, field, WireType::Varint).last()?).ok()
}

pub(crate) fn double(message: &[u8], field: u32) -> Option<f64> {
    let value = values(message, field, WireType::SixtyFourBit).last()?;
    Some(f64::from_le_bytes(value.try_into().ok()?))
}
