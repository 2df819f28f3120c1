//! A schema-less reader for the protobuf wire format.

use super::error::ProtoDecodeError;

/// How many low bits of a tag hold the wire type. The others hold the field number.
pub const WIRE_TYPE_BITS: u32 = 3;
const WIRE_TYPE_MASK: u64 = (1 << WIRE_TYPE_BITS) - 1;

/// The wire type of variable-length integers, booleans and enums.
pub const WIRE_TYPE_VARINT: u64 = 0;
/// The wire type of eight-byte values, such as doubles.
pub const WIRE_TYPE_I64: u64 = 1;
/// The wire type of strings, bytes, messages and packed numbers.
pub const WIRE_TYPE_LEN: u64 = 2;
const WIRE_TYPE_SGROUP: u64 = 3;
const WIRE_TYPE_EGROUP: u64 = 4;
const WIRE_TYPE_I32: u64 = 5;

/// The value of one field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ProtoWireValue<'a> {
    /// A varint.
    Number(u64),
    /// A fixed64 value, which both APIs use only for doubles.
    Double(f64),
    /// A string, bytes, a message or packed numbers.
    Bytes(&'a [u8]),
    /// A fixed32 value. Neither API uses this wire type.
    Fixed32,
}

/// Reads the fields of one message.
#[derive(Debug)]
pub struct ProtoFieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> ProtoFieldReader<'a> {
    /// Starts at the first field of a message.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the next field's number and value, or `None` at the end of the message. Fields with
    /// protobuf's group wire type are skipped, because neither API uses them.
    ///
    /// # Errors
    /// The message is truncated or malformed.
    pub fn next_field(&mut self) -> Result<Option<(u32, ProtoWireValue<'a>)>, ProtoDecodeError> {
        let mut groups = 0_usize;
        while groups > 0 || !self.is_empty() {
            let tag = self.varint()?;
            let number = u32::try_from(tag >> WIRE_TYPE_BITS)
                .ok()
                .filter(|number| *number > 0);
            let number = number.ok_or_else(|| ProtoDecodeError::new("invalid field number"))?;
            let wire = match tag & WIRE_TYPE_MASK {
                WIRE_TYPE_VARINT => ProtoWireValue::Number(self.varint()?),
                WIRE_TYPE_I64 => ProtoWireValue::Double(self.double()?),
                WIRE_TYPE_LEN => {
                    // If the length does not fit in `usize`, it also exceeds the body, so `take`
                    // fails.
                    let length = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
                    ProtoWireValue::Bytes(self.take(length)?)
                }
                WIRE_TYPE_SGROUP => {
                    groups += 1;
                    continue;
                }
                WIRE_TYPE_EGROUP if groups > 0 => {
                    groups -= 1;
                    continue;
                }
                WIRE_TYPE_I32 => self.take(4).map(|_four| ProtoWireValue::Fixed32)?,
                other => {
                    return Err(ProtoDecodeError::new(format!(
                        "field {number} has wire type {other}"
                    )));
                }
            };
            if groups == 0 {
                return Ok(Some((number, wire)));
            }
        }
        Ok(None)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, ProtoDecodeError> {
        let mut value = 0;
        for place in 0..10 {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << (7 * place);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(ProtoDecodeError::new("a varint is longer than ten bytes"))
    }

    pub(crate) fn double(&mut self) -> Result<f64, ProtoDecodeError> {
        self.array().map(f64::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ProtoDecodeError> {
        let (head, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], ProtoDecodeError> {
        let (head, rest) = self.rest.split_at_checked(length).ok_or_else(truncated)?;
        self.rest = rest;
        Ok(head)
    }
}

fn truncated() -> ProtoDecodeError {
    ProtoDecodeError::new("the message is truncated within a field")
}
