//! The framing of Mesos's event streams.

/// Size limit of a record. Java's protobuf parser rejects larger messages anyway.
const RECORD_MAX: usize = 64 << 20;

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
