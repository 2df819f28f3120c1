//! A minimal protobuf encoder and decoder, and `RecordIO` framing.
//!
//! The application's messages pass through unchanged. Only their envelopes are built and parsed
//! here.

/// Size limit of a record. Java's protobuf parser rejects larger messages anyway.
const RECORD_MAX: usize = 64 << 20;

// Protobuf's wire types.
const WIRE_VARINT: u64 = 0;
const WIRE_I64: u64 = 1;
const WIRE_LEN: u64 = 2;
const WIRE_I32: u64 = 5;

/// A protobuf message under construction. Fields are encoded in the order in which they are added.
#[derive(Debug, Default)]
pub(crate) struct ProtoBuilder(Vec<u8>);

impl ProtoBuilder {
    /// Creates an empty message.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Creates a message that starts with the already encoded fields in `bytes`.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Adds a field that holds a string, bytes or a nested message.
    pub(crate) fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        self.varint(u64::from(field) << 3 | WIRE_LEN);
        self.varint(value.len() as u64);
        self.0.extend_from_slice(value);
        self
    }

    /// Adds one field for each value.
    pub(crate) fn repeated<T: AsRef<[u8]>>(
        self,
        field: u32,
        values: impl IntoIterator<Item = T>,
    ) -> Self {
        values
            .into_iter()
            .fold(self, |message, value| message.bytes(field, value))
    }

    /// Adds an integer, an enum or a boolean.
    pub(crate) fn number(mut self, field: u32, value: u64) -> Self {
        self.varint(u64::from(field) << 3);
        self.varint(value);
        self
    }

    /// Adds a double.
    pub(crate) fn double(mut self, field: u32, value: f64) -> Self {
        self.varint(u64::from(field) << 3 | WIRE_I64);
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    /// Returns the encoded message.
    pub(crate) fn build(self) -> Vec<u8> {
        self.0
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
    }
}

/// The value of a field.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ProtoValue<'a> {
    /// An integer, an enum or a boolean.
    Number(u64),
    /// A string, bytes, or a message.
    Bytes(&'a [u8]),
    /// A double or another 64-bit value.
    Double(f64),
    /// A 32-bit value. No message that the drivers parse has one.
    Fixed32,
}

/// Iterates over the fields of a message. Stops at the first malformed one.
#[derive(Debug)]
struct ProtoFieldIter<'a>(&'a [u8]);

impl<'a> ProtoFieldIter<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn field(&mut self) -> Option<(u32, ProtoValue<'a>)> {
        let key = self.varint()?;
        let value = match key & 7 {
            WIRE_VARINT => ProtoValue::Number(self.varint()?),
            WIRE_I64 => ProtoValue::Double(f64::from_le_bytes(self.take(8)?.try_into().ok()?)),
            WIRE_LEN => {
                let length = usize::try_from(self.varint()?).ok()?;
                ProtoValue::Bytes(self.take(length)?)
            }
            WIRE_I32 => self.take(4).map(|_| ProtoValue::Fixed32)?,
            _ => return None,
        };
        Some((u32::try_from(key >> 3).ok()?, value))
    }
}

impl<'a> Iterator for ProtoFieldIter<'a> {
    type Item = (u32, ProtoValue<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let field = self.field();
        if field.is_none() {
            self.0 = &[];
        }
        field
    }
}

/// Returns every value of a repeated string, bytes or message field.
pub(crate) fn repeated(message: &[u8], field: u32) -> impl Iterator<Item = &[u8]> {
    ProtoFieldIter(message).filter_map(move |(number, value)| match value {
        ProtoValue::Bytes(bytes) if number == field => Some(bytes),
        ProtoValue::Bytes(_)
        | ProtoValue::Number(_)
        | ProtoValue::Double(_)
        | ProtoValue::Fixed32 => None,
    })
}

/// Returns the value of a string, bytes or message field. If the field is repeated, returns the
/// last value, as protobuf parsers do.
pub(crate) fn bytes(message: &[u8], field: u32) -> Option<&[u8]> {
    repeated(message, field).last()
}

/// Returns a string field. Invalid UTF-8 is replaced.
pub(crate) fn text(message: &[u8], field: u32) -> Option<String> {
    bytes(message, field).map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

/// An integer, enum or boolean field.
pub(crate) fn number(message: &[u8], field: u32) -> Option<u64> {
    let values = ProtoFieldIter(message).filter_map(|(number, value)| match value {
        ProtoValue::Number(value) if number == field => Some(value),
        ProtoValue::Number(_)
        | ProtoValue::Bytes(_)
        | ProtoValue::Double(_)
        | ProtoValue::Fixed32 => None,
    });
    values.last()
}

/// A double field.
pub(crate) fn double(message: &[u8], field: u32) -> Option<f64> {
    let values = ProtoFieldIter(message).filter_map(|(number, value)| match value {
        ProtoValue::Double(value) if number == field => Some(value),
        ProtoValue::Double(_)
        | ProtoValue::Number(_)
        | ProtoValue::Bytes(_)
        | ProtoValue::Fixed32 => None,
    });
    values.last()
}

/// Returns a copy of the message without the fields numbered in `fields`, so that the caller can
/// replace them.
pub(crate) fn without(message: &[u8], fields: &[u32]) -> Vec<u8> {
    let mut rest = ProtoFieldIter(message);
    let mut kept = Vec::with_capacity(message.len());
    loop {
        let before = rest.0;
        let Some((number, _)) = rest.next() else {
            return kept;
        };
        if !fields.contains(&number) {
            kept.extend_from_slice(&before[..before.len() - rest.0.len()]);
        }
    }
}

/// Decodes a `RecordIO` stream. Each record is a decimal length, a line feed, and that many bytes.
#[derive(Debug, Default)]
pub(crate) struct RecordIoReader {
    buffer: Vec<u8>,
}

impl RecordIoReader {
    /// Appends received bytes.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next record if it is complete. After an error the rest of the stream is
    /// unreadable.
    pub(crate) fn take(&mut self) -> Result<Option<Vec<u8>>, String> {
        let digits = self
            .buffer
            .iter()
            .take_while(|b| b.is_ascii_digit())
            .count();
        let (length, rest) = self.buffer.split_at(digits);
        let Some(end) = rest.first() else {
            return if digits > 10 {
                Err("a record's length has too many digits".to_owned())
            } else {
                Ok(None)
            };
        };
        let length: Option<usize> = std::str::from_utf8(length)
            .ok()
            .and_then(|digits| digits.parse().ok());
        let length = length.filter(|length| *end == b'\n' && *length <= RECORD_MAX);
        let Some(length) = length else {
            return Err(format!(
                "expected the length of a record, at most {RECORD_MAX}, and a line feed"
            ));
        };
        let start = digits + 1;
        if self.buffer.len() < start + length {
            return Ok(None);
        }
        let rest = self.buffer.split_off(start + length);
        let mut record = std::mem::replace(&mut self.buffer, rest);
        record.drain(..start);
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_reads_back_as_it_was_built() {
        let built = ProtoBuilder::new()
            .bytes(1, "f-1")
            .number(2, 300)
            .double(4, 604_800.0)
            .repeated(12, ["a", "b/c"])
            .number(3, u64::MAX)
            .build();
        assert_eq!(text(&built, 1).as_deref(), Some("f-1"));
        assert_eq!(number(&built, 2), Some(300));
        assert_eq!(number(&built, 3), Some(u64::MAX));
        assert_eq!(double(&built, 4), Some(604_800.0));
        assert_eq!(
            repeated(&built, 12).collect::<Vec<_>>(),
            [&b"a"[..], b"b/c"]
        );
        assert_eq!(bytes(&built, 5), None);
        assert_eq!(&built[..8], b"\x0a\x03f-1\x10\xac\x02", "as protoc encodes");
    }

    #[test]
    fn a_field_can_be_replaced() {
        let built = ProtoBuilder::new().bytes(1, "x").number(2, 1).bytes(3, "y");
        let kept = without(&built.build(), &[1, 3]);
        assert_eq!(
            ProtoBuilder::from_bytes(kept).bytes(3, "z").build(),
            b"\x10\x01\x1a\x01z"
        );
    }

    #[test]
    fn parsing_stops_at_a_malformed_field() {
        let whole = ProtoBuilder::new().number(1, 7).bytes(2, "four").build();
        for length in 0..whole.len() {
            assert_eq!(bytes(&whole[..length], 2), None);
        }
        for junk in [
            &b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"[..],
            b"\x0b\x01",
            b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
        ] {
            assert_eq!(ProtoFieldIter(junk).count(), 0);
            assert!(without(junk, &[]).is_empty());
        }
    }

    #[test]
    fn records_are_reassembled_from_any_split() {
        let stream = b"3\nabc0\n11\nhello\nworld2\nxy";
        for size in 1..stream.len() {
            let mut records = RecordIoReader::default();
            let mut seen = Vec::new();
            for piece in stream.chunks(size) {
                records.feed(piece);
                while let Some(record) = records.take().unwrap() {
                    seen.push(record);
                }
            }
            assert_eq!(seen, [&b"abc"[..], b"", b"hello\nworld", b"xy"]);
        }
    }

    #[test]
    fn invalid_records_are_rejected() {
        for junk in ["x", "\n", "3 abc", "99999999999\n", "123456789012", "-1\n"] {
            let mut records = RecordIoReader::default();
            records.feed(junk.as_bytes());
            assert!(records.take().is_err(), "{junk:?}");
        }
    }
}
