//! Jute, ZooKeeper's encoding: big-endian integers and length-prefixed bytes.

/// The request is truncated or malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed ZooKeeper request")]
pub(crate) struct MalformedZkRequest;

/// Reads the fields of a request.
#[derive(Debug)]
pub(super) struct JuteReader<'a>(pub(super) &'a [u8]);

impl<'a> JuteReader<'a> {
    pub(super) fn int(&mut self) -> Result<i32, MalformedZkRequest> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> Result<i64, MalformedZkRequest> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads length-prefixed bytes. Some clients encode an empty value with the length -1.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], MalformedZkRequest> {
        let length = usize::try_from(self.int()?.max(0)).map_err(|_negative| MalformedZkRequest)?;
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(MalformedZkRequest)?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, MalformedZkRequest> {
        std::str::from_utf8(self.bytes()?).map_err(|_other_encoding| MalformedZkRequest)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedZkRequest> {
        let (head, rest) = self.0.split_first_chunk().ok_or(MalformedZkRequest)?;
        self.0 = rest;
        Ok(*head)
    }
}

/// Writes the fields of a response.
#[derive(Debug, Default)]
pub(super) struct JuteWriter(Vec<u8>);

impl JuteWriter {
    pub(super) fn int(mut self, number: i32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn long(mut self, number: i64) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn flag(mut self, flag: bool) -> Self {
        self.0.push(u8::from(flag));
        self
    }

    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        let length = i32::try_from(bytes.len()).unwrap_or(i32::MAX);
        let mut output = self.int(length);
        output.0.extend_from_slice(bytes);
        output
    }

    /// Appends the fields of another writer.
    pub(super) fn append(mut self, more: &Self) -> Self {
        self.0.extend_from_slice(&more.0);
        self
    }

    /// Returns the fields as a length-prefixed frame.
    pub(super) fn into_frame(self) -> Vec<u8> {
        Self::default().bytes(&self.0).0
    }
}
