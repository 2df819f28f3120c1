//! Encoding and gRPC framing of the few `etcdserverpb` messages used here. Field numbers are from
//! etcd's `rpc.proto` and `kv.proto`.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use store::KvItem;

/// Size of the gRPC prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;

/// Protobuf's wire types.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED32: u64 = 5;

/// The body is not a valid message of the expected type.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MalformedGrpcMessage;

impl fmt::Display for MalformedGrpcMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the body is not exactly one complete message")
    }
}

impl std::error::Error for MalformedGrpcMessage {}

/// `PutRequest`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PutRequest {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

impl PutRequest {
    /// Encodes the framed request. Takes slices so that the caller can reuse its buffers.
    pub(crate) fn encode(key: &[u8], value: &[u8]) -> Bytes {
        encode_frame(key.len() + value.len() + 16, |to| {
            put_delimited(to, 1, key);
            put_delimited(to, 2, value);
        })
    }

    pub(crate) fn decode(frame: &Bytes) -> Result<Self, MalformedGrpcMessage> {
        let mut put = Self {
            key: Bytes::new(),
            value: Bytes::new(),
        };
        for field in decode_frame(frame)? {
            match field? {
                (1, GrpcField::Delimited(key)) => put.key = frame.slice_ref(key),
                (2, GrpcField::Delimited(value)) => put.value = frame.slice_ref(value),
                _ => {}
            }
        }
        Ok(put)
    }
}

/// `RangeRequest` of one key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RangeRequest {
    pub(crate) key: Bytes,
    /// True if the member may serve the read from its local state, however stale.
    pub(crate) serializable: bool,
}

impl RangeRequest {
    pub(crate) fn encode(key: &[u8], serializable: bool) -> Bytes {
        encode_frame(key.len() + 16, |to| {
            put_delimited(to, 1, key);
            put_number(to, 7, u64::from(serializable));
        })
    }

    pub(crate) fn decode(frame: &Bytes) -> Result<Self, MalformedGrpcMessage> {
        let mut get = Self {
            key: Bytes::new(),
            serializable: false,
        };
        for field in decode_frame(frame)? {
            match field? {
                (1, GrpcField::Delimited(key)) => get.key = frame.slice_ref(key),
                (7, GrpcField::Number(flag)) => get.serializable = flag != 0,
                _ => {}
            }
        }
        Ok(get)
    }
}

/// The fields of `PutResponse` and `RangeResponse` that the benchmark reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KvResponse {
    pub(crate) revision: u64,
    pub(crate) count: u64,
    /// Length of the last value found.
    pub(crate) value_bytes: usize,
}

impl KvResponse {
    /// `PutResponse`.
    pub(crate) fn encode_put(revision: u64) -> Bytes {
        encode_frame(16, |to| put_header(to, revision))
    }

    /// `RangeResponse` with at most one item.
    pub(crate) fn encode_get(revision: u64, item: Option<&KvItem>) -> Bytes {
        let bytes = item.map_or(0, |item| item.key.len() + item.value.len() + 64);
        encode_frame(bytes + 32, |to| {
            put_header(to, revision);
            if let Some(item) = item {
                put_delimited(to, 2, &key_value(item));
                put_number(to, 4, 1);
            }
        })
    }

    pub(crate) fn decode(frame: &Bytes) -> Result<Self, MalformedGrpcMessage> {
        let mut response = Self::default();
        for field in decode_frame(frame)? {
            match field? {
                (1, GrpcField::Delimited(header)) => response.revision = find_number(header, 3)?,
                (2, GrpcField::Delimited(item)) => response.value_bytes = find_length(item, 5)?,
                (4, GrpcField::Number(count)) => response.count = count,
                _ => {}
            }
        }
        Ok(response)
    }
}

fn put_header(to: &mut BytesMut, revision: u64) {
    let mut fields = BytesMut::with_capacity(16);
    put_number(&mut fields, 3, revision);
    put_delimited(to, 1, &fields);
}

fn key_value(item: &KvItem) -> BytesMut {
    let mut fields = BytesMut::with_capacity(item.key.len() + item.value.len() + 48);
    put_delimited(&mut fields, 1, &item.key);
    put_number(&mut fields, 2, item.create_revision);
    put_number(&mut fields, 3, item.mod_revision);
    put_number(&mut fields, 4, item.version);
    put_delimited(&mut fields, 5, &item.value);
    fields
}

fn find_number(message: &[u8], wanted: u64) -> Result<u64, MalformedGrpcMessage> {
    let mut found = 0;
    for field in GrpcFields(message) {
        if let (at, GrpcField::Number(value)) = field?
            && at == wanted
        {
            found = value;
        }
    }
    Ok(found)
}

fn find_length(message: &[u8], wanted: u64) -> Result<usize, MalformedGrpcMessage> {
    let mut found = 0;
    for field in GrpcFields(message) {
        if let (at, GrpcField::Delimited(value)) = field?
            && at == wanted
        {
            found = value.len();
        }
    }
    Ok(found)
}

/// Writes the prefix and one message into a single buffer.
fn encode_frame(capacity: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut to = BytesMut::with_capacity(PREFIX_BYTES + capacity);
    to.put_bytes(0, PREFIX_BYTES);
    write(&mut to);
    let length = u32::try_from(to.len() - PREFIX_BYTES).expect("messages here are far below 4 GiB");
    to[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    to.freeze()
}

/// Checks the prefix and returns the fields of the message.
fn decode_frame(frame: &[u8]) -> Result<GrpcFields<'_>, MalformedGrpcMessage> {
    let (prefix, message) = frame
        .split_at_checked(PREFIX_BYTES)
        .ok_or(MalformedGrpcMessage)?;
    let length = u32::from_be_bytes(
        prefix[1..]
            .try_into()
            .map_err(|_short| MalformedGrpcMessage)?,
    );
    if prefix[0] == 0 && usize::try_from(length) == Ok(message.len()) {
        Ok(GrpcFields(message))
    } else {
        Err(MalformedGrpcMessage)
    }
}

/// Protobuf omits zero values.
fn put_number(to: &mut BytesMut, field: u64, value: u64) {
    if value != 0 {
        put_varint(to, field << 3 | VARINT);
        put_varint(to, value);
    }
}

fn put_delimited(to: &mut BytesMut, field: u64, value: &[u8]) {
    put_varint(to, field << 3 | DELIMITED);
    put_varint(to, value.len() as u64);
    to.put_slice(value);
}

fn put_varint(to: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        to.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    to.put_u8(value as u8);
}

/// The value of a protobuf field.
enum GrpcField<'a> {
    Number(u64),
    Delimited(&'a [u8]),
    /// A fixed-width value, which no field used here has.
    Other,
}

/// Iterator over the fields of a message.
struct GrpcFields<'a>(&'a [u8]);

impl<'a> GrpcFields<'a> {
    fn take(&mut self, bytes: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(bytes).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn field(&mut self) -> Option<(u64, GrpcField<'a>)> {
        let tag = self.varint()?;
        let field = match tag & 7 {
            VARINT => GrpcField::Number(self.varint()?),
            DELIMITED => {
                let bytes = self.varint()?;
                GrpcField::Delimited(self.take(bytes)?)
            }
            FIXED64 => self.take(8).map(|_skipped| GrpcField::Other)?,
            FIXED32 => self.take(4).map(|_skipped| GrpcField::Other)?,
            _ => return None,
        };
        Some((tag >> 3, field))
    }
}

impl<'a> Iterator for GrpcFields<'a> {
    type Item = Result<(u64, GrpcField<'a>), MalformedGrpcMessage>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field().ok_or(MalformedGrpcMessage);
        if field.is_err() {
            // Nothing after a malformed field can be parsed.
            self.0 = &[];
        }
        Some(field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip() {
        let put = PutRequest::decode(&PutRequest::encode(b"key", &[7; 256])).unwrap();
        assert_eq!((&put.key[..], &put.value[..]), (&b"key"[..], &[7; 256][..]));
        for serializable in [false, true] {
            let get = RangeRequest::decode(&RangeRequest::encode(b"key", serializable)).unwrap();
            assert_eq!(
                (&get.key[..], get.serializable),
                (&b"key"[..], serializable)
            );
        }
    }

    #[test]
    fn responses_carry_revision_count_and_value() {
        let response = KvResponse::decode(&KvResponse::encode_put(300)).unwrap();
        assert_eq!((response.revision, response.count), (300, 0));
        let item = KvItem {
            key: Bytes::from_static(b"key"),
            value: Bytes::from_static(&[1; 200]),
            create_revision: 3,
            mod_revision: 4,
            version: 2,
        };
        let found = KvResponse::decode(&KvResponse::encode_get(9, Some(&item))).unwrap();
        assert_eq!(
            (found.revision, found.count, found.value_bytes),
            (9, 1, 200)
        );
    }

    #[test]
    fn encoding_matches_protobuf() {
        assert_eq!(
            &PutRequest::encode(b"a", b"bc")[..],
            b"\0\0\0\0\x07\x0a\x01a\x12\x02bc"
        );
        assert_eq!(
            &RangeRequest::encode(b"a", true)[..],
            b"\0\0\0\0\x05\x0a\x01a\x38\x01"
        );
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let whole = PutRequest::encode(b"key", b"value");
        for end in 0..whole.len() {
            assert_eq!(
                PutRequest::decode(&whole.slice(..end)),
                Err(MalformedGrpcMessage),
                "{end}"
            );
        }
        let overlong = Bytes::from_static(b"\0\0\0\0\x03\x0a\x7fa");
        assert_eq!(PutRequest::decode(&overlong), Err(MalformedGrpcMessage));
        let compressed = Bytes::from_static(b"\x01\0\0\0\0");
        assert_eq!(PutRequest::decode(&compressed), Err(MalformedGrpcMessage));
    }
}
