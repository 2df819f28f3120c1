//! The few `etcdserverpb` messages used here. Field numbers are from etcd's `rpc.proto` and
//! `kv.proto`.

use bytes::Bytes;
use prost::Message;
use stoa_csi::message::CsiCall;
use stoa_store::KvItem;

#[derive(PartialEq, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
}

/// `RangeRequest` of one key.
#[derive(PartialEq, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// True if the member may serve the read from its local state, however stale.
    #[prost(bool, tag = "7")]
    pub(super) serializable: bool,
}

/// `RangeResponse`, or without items `PutResponse`.
#[derive(Message)]
pub(super) struct KvResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: EtcdResponseHeader,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<EtcdKeyValue>,
    #[prost(uint64, tag = "4")]
    count: u64,
}

#[derive(Message)]
pub(super) struct EtcdResponseHeader {
    #[prost(uint64, tag = "3")]
    pub(super) revision: u64,
}

#[derive(Message)]
pub(super) struct EtcdKeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(uint64, tag = "2")]
    create_revision: u64,
    #[prost(uint64, tag = "3")]
    mod_revision: u64,
    #[prost(uint64, tag = "4")]
    version: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
}

impl CsiCall for PutRequest {
    type Response = KvResponse;
    const METHOD: &str = "Put";
    const PATH: &str = "/etcdserverpb.KV/Put";
}

impl CsiCall for RangeRequest {
    type Response = KvResponse;
    const METHOD: &str = "Range";
    const PATH: &str = "/etcdserverpb.KV/Range";
}

impl KvResponse {
    pub(super) fn new(revision: u64, item: Option<KvItem>) -> Self {
        let item = item.map(|item| EtcdKeyValue {
            key: item.key,
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            version: item.version,
            value: item.value,
        });
        Self {
            header: EtcdResponseHeader { revision },
            count: u64::from(item.is_some()),
            kvs: item.into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put() -> PutRequest {
        PutRequest {
            key: "a".into(),
            value: "bc".into(),
        }
    }

    fn range(serializable: bool) -> RangeRequest {
        RangeRequest {
            key: "a".into(),
            serializable,
        }
    }

    #[test]
    fn requests_round_trip() {
        assert_eq!(PutRequest::decode(&*put().encode_to_vec()), Ok(put()));
        for request in [range(false), range(true)] {
            assert_eq!(RangeRequest::decode(&*request.encode_to_vec()), Ok(request));
        }
    }

    #[test]
    fn responses_carry_revision_count_and_value() {
        let put = KvResponse::new(300, None);
        assert_eq!(put.encode_to_vec(), b"\x0a\x03\x18\xac\x02");
        let item = KvItem {
            key: "k".into(),
            value: "v".into(),
            create_revision: 3,
            mod_revision: 4,
            version: 2,
        };
        assert_eq!(
            KvResponse::new(9, Some(item)).encode_to_vec(),
            b"\x0a\x02\x18\x09\x12\x0c\x0a\x01k\x10\x03\x18\x04\x20\x02\x2a\x01v\x20\x01"
        );
    }

    #[test]
    fn encoding_matches_protobuf() {
        assert_eq!(put().encode_to_vec(), b"\x0a\x01a\x12\x02bc");
        assert_eq!(range(true).encode_to_vec(), b"\x0a\x01a\x38\x01");
    }

    #[test]
    fn malformed_messages_are_rejected() {
        // A truncated value, a length beyond the end, and a number as the key.
        for message in [&b"\x0a\x01a\x12\x02b"[..], b"\x0a\x7fa", b"\x08\x01"] {
            assert!(PutRequest::decode(message).is_err(), "{message:?}");
        }
    }
}
