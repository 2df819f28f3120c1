//! RecordIO: each record is its length in decimal digits, a line feed, and that many bytes.

use super::MalformedMesosMessage;

/// Frames a message as a RecordIO record.
#[must_use]
pub fn record(message: &[u8]) -> Vec<u8> {
    let mut record = format!("{}\n", message.len()).into_bytes();
    record.extend_from_slice(message);
    record
}

/// Reassembles records from arbitrary chunks.
#[derive(Debug)]
pub struct RecordIoDecoder {
    bytes_max: usize,
    state: RecordIoState,
}

/// What the decoder expects next.
#[derive(Debug)]
enum RecordIoState {
    /// More digits of the length, or the line feed. `None` before the first digit.
    Length(Option<usize>),
    /// The rest of a record. Holds the bytes received so far and the number of bytes still missing.
    Record(Vec<u8>, usize),
    /// No further input is accepted, because the stream is corrupt.
    Corrupt,
}

impl RecordIoDecoder {
    /// Creates a decoder for records of at most `bytes_max` bytes.
    #[must_use]
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: RecordIoState::Length(None),
        }
    }

    /// Returns true if the decoder is between two records. The stream may only end at such a
    /// boundary.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn is_at_boundary(&self) -> bool {
        matches!(self.state, RecordIoState::Length(None))
    }

    /// Consumes a chunk and returns the records that it completes.
    ///
    /// # Errors
    /// A length is not a number, is 0, or exceeds the limit. The stream is unusable afterwards.
    pub fn push(&mut self, mut chunk: &[u8]) -> Result<Vec<Vec<u8>>, MalformedMesosMessage> {
        let mut records = Vec::new();
        while let Some((first, rest)) = chunk.split_first() {
            let state = std::mem::replace(&mut self.state, RecordIoState::Corrupt);
            self.state = match state {
                RecordIoState::Length(length) => {
                    chunk = rest;
                    self.push_length_byte(length, *first)?
                }
                RecordIoState::Record(mut record, missing) => {
                    let (head, rest) = chunk.split_at(missing.min(chunk.len()));
                    chunk = rest;
                    record.extend_from_slice(head);
                    if head.len() == missing {
                        records.push(record);
                        RecordIoState::Length(None)
                    } else {
                        RecordIoState::Record(record, missing - head.len())
                    }
                }
                RecordIoState::Corrupt => {
                    return Err(malformed("the stream is corrupt after an earlier error"));
                }
            };
        }
        Ok(records)
    }

    /// Returns the state after one more byte of a length.
    fn push_length_byte(
        &self,
        length: Option<usize>,
        byte: u8,
    ) -> Result<RecordIoState, MalformedMesosMessage> {
        match (byte, length) {
            (b'0'..=b'9', length) => {
                let digit = usize::from(byte - b'0');
                let length = length.unwrap_or(0).saturating_mul(10).saturating_add(digit);
                if length > self.bytes_max {
                    let max = self.bytes_max;
                    return Err(malformed(format!("a record has more than {max} bytes")));
                }
                Ok(RecordIoState::Length(Some(length)))
            }
            (b'\n', Some(length)) if length > 0 => Ok(RecordIoState::Record(Vec::new(), length)),
            (b'\n', _nothing) => Err(malformed("a record is empty")),
            _other => Err(malformed("a record does not start with its length")),
        }
    }
}

fn malformed(what: impl Into<String>) -> MalformedMesosMessage {
    MalformedMesosMessage(what.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_reassembled_from_any_chunking() {
        let messages: [&[u8]; 4] = [b"{}", b"3\n", b"\0", &[7; 130]];
        let stream: Vec<u8> = messages
            .iter()
            .flat_map(|message| record(message))
            .collect();
        for size in 1..=stream.len() {
            let mut records = RecordIoDecoder::new(130);
            let chunks = stream.chunks(size);
            let read: Vec<_> = chunks
                .flat_map(|chunk| records.push(chunk).unwrap())
                .collect();
            assert_eq!(read, messages, "in pieces of {size}");
            assert!(records.is_at_boundary());
        }
    }

    #[test]
    fn a_corrupt_stream_stays_unusable() {
        for (stream, expected) in [
            ("0\n", "a record is empty"),
            ("\n", "a record is empty"),
            ("11\n", "a record has more than 10 bytes"),
            (
                "99999999999999999999999999",
                "a record has more than 10 bytes",
            ),
            ("2\r\n{}", "a record does not start with its length"),
            ("2\n{}{}", "a record does not start with its length"),
            ("-1\n", "a record does not start with its length"),
        ] {
            let mut records = RecordIoDecoder::new(10);
            assert_eq!(
                records.push(stream.as_bytes()).unwrap_err().0,
                expected,
                "{stream}"
            );
            assert!(records.push(b"1\na").is_err(), "{stream}");
        }
    }
}
