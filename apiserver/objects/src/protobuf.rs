//! Converts Kubernetes protobuf bodies, which Go's typed clients send, to the equivalent JSON. The
//! conversion is table-driven and has no per-kind code.
//!
//! A body is `k8s\0` followed by a `runtime.Unknown`: apiVersion, kind and the raw message
//! (k8s.io/apimachinery `pkg/runtime/serializer/protobuf`). Fields that are not in the tables are
//! skipped, as in Go. Depth and the number of fields are bounded.

mod message;
pub mod omitempty;
pub(crate) mod tables;

use serde_json::{Map, Value};
use stoa_manifests::value_budget::{self, BATCH_VALUES_MAX, MAP_VALUES, VALUES_MAX, ValueBudget};
use stoa_proto_codec::cursor::{ProtoFieldReader, ProtoWireValue};
use stoa_proto_codec::error::ProtoDecodeError;
use stoa_proto_codec::read::{self, ProtoDecodeRules, text};

use crate::object::{DEPTH_MAX, depth};
use crate::status::StatusError;

/// The first bytes of every body.
const MAGIC: &[u8] = b"k8s\0";

/// Formats that clients may use for a kind that is not in the tables.
const ACCEPTED: &[&str] = &["application/json", "application/yaml"];

// Field numbers of the envelope, `runtime.Unknown`, and of its `TypeMeta`.
const UNKNOWN_TYPE_META: u32 = 1;
const UNKNOWN_RAW: u32 = 2;
const UNKNOWN_CONTENT_ENCODING: u32 = 3;
const TYPE_META_API_VERSION: u32 = 1;
const TYPE_META_KIND: u32 = 2;

const RULES: ProtoDecodeRules = ProtoDecodeRules {
    // Go also sends the zero values that JSON omits.
    values_max: BATCH_VALUES_MAX,
    message_values: MAP_VALUES,
    too_many_values: "the message has too many fields; split the object",
    depth_max: DEPTH_MAX - 1,
    rejects_wrong_wire_type: true,
};

/// The fields of the envelope.
#[derive(Debug, Default)]
struct Envelope<'a> {
    api_version: &'a str,
    kind: &'a str,
    raw: &'a [u8],
    encoding: &'a str,
}

/// Decodes a body.
///
/// # Errors
/// 400 when it does not decode, 415 for a kind that is not in the tables.
pub fn decode(bytes: &[u8]) -> Result<Value, StatusError> {
    let Some(rest) = bytes.strip_prefix(MAGIC) else {
        const TEXT: &str = "provided data does not appear to be a protobuf message, expected \
                            prefix [107 56 115 0]";
        return Err(StatusError::bad_request(TEXT));
    };
    let envelope = parse_envelope(rest).map_err(|error| malformed(&error))?;
    if !envelope.encoding.is_empty() {
        return Err(StatusError::unsupported_media(ACCEPTED));
    }
    let Some(layout) = tables::kind(envelope.api_version, envelope.kind) else {
        return Err(StatusError::unsupported_media(ACCEPTED));
    };

    let mut object = Map::new();
    object.insert("apiVersion".into(), envelope.api_version.into());
    object.insert("kind".into(), envelope.kind.into());
    read::read(tables::table(), layout, envelope.raw, RULES)
        .and_then(|decoded| {
            message::convert(
                layout,
                decoded.object,
                &mut object,
                &mut ValueBudget::new(VALUES_MAX),
            )
        })
        .map_err(|error| malformed(&error))?;
    let object = Value::Object(object);
    ValueBudget::new(VALUES_MAX)
        .charge(value_budget::count(&object))
        .map_err(|error| StatusError::too_many_values("the body", error))?;
    if depth(&object) > DEPTH_MAX {
        return Err(malformed(&ProtoDecodeError::new(
            "the message is nested too deeply",
        )));
    }
    Ok(object)
}

fn malformed(error: &ProtoDecodeError) -> StatusError {
    StatusError::bad_request(format!("the protobuf body does not decode: {error}"))
}

fn parse_envelope(bytes: &[u8]) -> Result<Envelope<'_>, ProtoDecodeError> {
    let mut envelope = Envelope::default();
    let mut reader = ProtoFieldReader::new(bytes);
    while let Some((number, wire)) = reader.next_field()? {
        match (number, wire) {
            (UNKNOWN_TYPE_META, ProtoWireValue::Bytes(type_)) => {
                parse_type_meta(type_, &mut envelope)?;
            }
            (UNKNOWN_RAW, ProtoWireValue::Bytes(raw)) => envelope.raw = raw,
            (UNKNOWN_CONTENT_ENCODING, ProtoWireValue::Bytes(bytes)) => {
                envelope.encoding = text(bytes)?;
            }
            _ => {}
        }
    }
    Ok(envelope)
}

fn parse_type_meta<'a>(
    bytes: &'a [u8],
    envelope: &mut Envelope<'a>,
) -> Result<(), ProtoDecodeError> {
    let mut reader = ProtoFieldReader::new(bytes);
    while let Some((number, wire)) = reader.next_field()? {
        match (number, wire) {
            (TYPE_META_API_VERSION, ProtoWireValue::Bytes(bytes)) => {
                envelope.api_version = text(bytes)?;
            }
            (TYPE_META_KIND, ProtoWireValue::Bytes(bytes)) => envelope.kind = text(bytes)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
