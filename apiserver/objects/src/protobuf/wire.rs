//! Reads the protobuf wire format as a sequence of numbered fields, without a schema.

use thiserror::Error;

/// Why a protobuf body cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum KubeProtoError {
    #[error("the data ends in the middle of a field")]
    Truncated,
    #[error("a varint is longer than ten bytes")]
    Varint,
    #[error("field number {0} is not allowed")]
    Number(u64),
    #[error("wire type {0} is not used by Kubernetes")]
    WireType(u8),
    #[error("{0}: wrong wire type for this field")]
    WrongWireType(&'static str),
    #[error("{0}: the string is not valid UTF-8")]
    Utf8(&'static str),
    #[error("{0}: the bytes are not valid JSON")]
    Json(&'static str),
    #[error("{0}: the time is out of range")]
    Time(&'static str),
    #[error("the message is nested too deeply")]
    TooDeep,
    #[error("the message has too many fields")]
    TooManyFields,
}

/// The value of one field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum KubeWireValue<'a> {
    Number(u64),
    Double(f64),
    Bytes(&'a [u8]),
    /// A 32-bit fixed-width value. No known field uses this wire type.
    Fixed32,
}

/// Reads the fields of one message.
#[derive(Debug)]
pub(super) struct KubeWireReader<'a> {
    rest: &'a [u8],
}

impl<'a> KubeWireReader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the next field's number and value, or `None` at the end of the message.
    pub(super) fn next(&mut self) -> Result<Option<(u32, KubeWireValue<'a>)>, KubeProtoError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).ok().filter(|n| *n > 0);
        let number = number.ok_or(KubeProtoError::Number(tag >> 3))?;
        let wire = match (tag & 7) as u8 {
            0 => KubeWireValue::Number(self.varint()?),
            1 => KubeWireValue::Double(f64::from_le_bytes(self.array()?)),
            2 => {
                let length = self.varint()?;
                let length =
                    usize::try_from(length).map_err(|_too_long| KubeProtoError::Truncated)?;
                KubeWireValue::Bytes(self.take(length)?)
            }
            5 => {
                self.take(4)?;
                KubeWireValue::Fixed32
            }
            other => return Err(KubeProtoError::WireType(other)),
        };
        Ok(Some((number, wire)))
    }

    fn varint(&mut self) -> Result<u64, KubeProtoError> {
        let mut value = 0;
        for n in 0..10 {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << (7 * n);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(KubeProtoError::Varint)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], KubeProtoError> {
        let (head, rest) = self
            .rest
            .split_first_chunk()
            .ok_or(KubeProtoError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], KubeProtoError> {
        let (head, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(KubeProtoError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }
}

/// Decodes the value of a string field.
pub(super) fn text<'a>(bytes: &'a [u8], field: &'static str) -> Result<&'a str, KubeProtoError> {
    std::str::from_utf8(bytes).map_err(|_invalid| KubeProtoError::Utf8(field))
}
