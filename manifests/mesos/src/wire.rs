//! The Mesos wire formats: JSON and protobuf, as single messages or in a RecordIO stream.
//!
//! Both decode to the same `serde_json::Value`, so callers need not know the format. Doubles are
//! always written as doubles, bytes as padded Base64, and empty lists are omitted. Unset fields
//! stay unset: callers apply Mesos's defaults themselves.
//!
//! Start with `messages.txt`, the schema of all messages, in the format of `stoa_proto_codec::table`.
//! The decoders (`json.rs`, `stoa_proto_codec::read`) and the encoder (`write.rs`) are driven by that
//! table and have no per-message code.

mod json;
mod octets;
mod records;
mod required;
mod write;

use std::sync::LazyLock;

use serde_json::Value;
use stoa_manifests::value_budget::{BATCH_VALUES_MAX, MAP_VALUES, SCHEDULER_CALL_VALUES_MAX};
use stoa_proto_codec::error::ProtoDecodeError;
use stoa_proto_codec::read::{self, ProtoDecodeRules};
use stoa_proto_codec::table::{self, ProtoSchemaTable};

pub use records::{RecordIoDecoder, record};

/// How a message is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MesosWireFormat {
    /// `application/json`.
    Json,
    /// `application/x-protobuf`.
    Protobuf,
}

impl MesosWireFormat {
    /// Returns the format for a `Content-Type`, ignoring parameters.
    #[must_use]
    pub fn from_content_type(content_type: &str) -> Option<Self> {
        let (media, _parameters) = split_parameters(content_type);
        [Self::Json, Self::Protobuf]
            .into_iter()
            .find(|format| media.eq_ignore_ascii_case(format.media_type()))
    }

    /// Returns the format that an `Accept` header allows. Prefers JSON if both are allowed or the
    /// header is missing.
    #[must_use]
    pub fn from_accept(accept: Option<&str>) -> Option<Self> {
        let Some(accept) = accept.filter(|accept| !accept.trim().is_empty()) else {
            return Some(Self::Json);
        };
        [Self::Json, Self::Protobuf]
            .into_iter()
            .find(|format| accepts(accept, format.media_type()))
    }

    /// Returns the media type of this format.
    #[must_use]
    pub const fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }
}

/// Splits a media type or media range into its name and its parameters.
fn split_parameters(media: &str) -> (&str, &str) {
    let (media, parameters) = media.split_once(';').unwrap_or((media, ""));
    (media.trim(), parameters)
}

/// Returns true if an `Accept` header allows a media type. If several media ranges in the header
/// match, the most specific one decides.
fn accepts(accept: &str, media: &str) -> bool {
    let covering = accept.split(',').filter_map(|range| {
        let (range, parameters) = split_parameters(range);
        let specificity = match range {
            "*/*" | "*" => 1,
            "application/*" => 2,
            _ if range.eq_ignore_ascii_case(media) => 3,
            _ => return None,
        };
        Some((specificity, !has_zero_quality(parameters)))
    });
    covering.max().is_some_and(|(_narrowness, allowed)| allowed)
}

/// Returns true if the parameters of a media range contain `q=0`, which means that the range is not
/// acceptable.
fn has_zero_quality(parameters: &str) -> bool {
    parameters
        .split(';')
        .filter_map(|parameter| parameter.trim().split_once('='))
        .filter(|(name, _weight)| name.eq_ignore_ascii_case("q"))
        .any(|(_name, weight)| weight.trim().parse() == Ok(0.0))
}

/// The top-level message types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MesosMessageType {
    /// `mesos.v1.scheduler.Call`.
    SchedulerCall,
    /// `mesos.v1.scheduler.Event`.
    SchedulerEvent,
    /// `mesos.v1.executor.Call`.
    ExecutorCall,
    /// `mesos.v1.executor.Event`.
    ExecutorEvent,
    /// `mesos.v1.master.Call`.
    MasterCall,
    /// `mesos.v1.master.Response`.
    MasterResponse,
    /// `mesos.v1.master.Event`.
    MasterEvent,
    /// `mesos.v1.agent.Call`.
    AgentCall,
    /// `mesos.v1.agent.Response`.
    AgentResponse,
    /// `mesos.v1.agent.ProcessIO`: the input and output of a container.
    ProcessIo,
}

impl MesosMessageType {
    /// Returns the name of this message type in `messages.txt`.
    const fn name(self) -> &'static str {
        match self {
            Self::SchedulerCall => "scheduler.Call",
            Self::SchedulerEvent => "scheduler.Event",
            Self::ExecutorCall => "executor.Call",
            Self::ExecutorEvent => "executor.Event",
            Self::MasterCall => "master.Call",
            Self::MasterResponse => "master.Response",
            Self::MasterEvent => "master.Event",
            Self::AgentCall => "agent.Call",
            Self::AgentResponse => "agent.Response",
            Self::ProcessIo => "agent.ProcessIO",
        }
    }

    /// Returns the maximum number of values in one message of this type. Calls come from untrusted
    /// clients, so they have a limit. Responses and events have none, because they grow with the
    /// cluster.
    #[must_use]
    pub fn values_max(self, body_bytes: usize) -> usize {
        match self {
            // Real calls have more bytes than values, so the length shows which ones need much memory.
            Self::SchedulerCall => body_bytes.clamp(BATCH_VALUES_MAX, SCHEDULER_CALL_VALUES_MAX),
            Self::ExecutorCall | Self::MasterCall | Self::AgentCall | Self::ProcessIo => {
                BATCH_VALUES_MAX
            }
            Self::SchedulerEvent
            | Self::ExecutorEvent
            | Self::MasterResponse
            | Self::MasterEvent
            | Self::AgentResponse => usize::MAX,
        }
    }
}

const TOO_MANY_VALUES: &str = "too many values for one call; split it into several calls";

/// Maximum nesting depth of a message. Only container ids can nest arbitrarily deep. The limit
/// ensures that a message stored as JSON stays within the JSON parser's limit of 127 levels.
const DEPTH_MAX: usize = 64;

/// A decoding error: what is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedMesosMessage(pub String);

impl From<ProtoDecodeError> for MalformedMesosMessage {
    fn from(error: ProtoDecodeError) -> Self {
        Self(error.to_string())
    }
}

/// Decodes a message. Unknown fields and nulls are dropped. Numbers and booleans may be given as
/// strings.
///
/// # Errors
/// The body is not a valid message of this type, or lacks a required field.
pub fn decode(
    message: MesosMessageType,
    format: MesosWireFormat,
    body: &[u8],
) -> Result<Value, MalformedMesosMessage> {
    let layout = table().layout_by_name(message.name());
    let values_max = message.values_max(body.len());
    let read = match format {
        MesosWireFormat::Json => json::read(layout, body, values_max),
        MesosWireFormat::Protobuf => read::read(table(), layout, body, rules(values_max)),
    }?;
    if !read.is_complete {
        required::check(layout, &read.object)?;
    }
    Ok(Value::Object(read.object))
}

/// Encodes a message. In protobuf, unknown fields are omitted. A missing required field is written
/// with an empty value, because clients reject a message that lacks it.
#[must_use]
pub fn encode(message: MesosMessageType, format: MesosWireFormat, value: &Value) -> Vec<u8> {
    match format {
        // Serializing a `Value` cannot fail, because its keys are strings.
        MesosWireFormat::Json => serde_json::to_vec(value).unwrap_or_default(),
        MesosWireFormat::Protobuf => write::write(table().layout_by_name(message.name()), value),
    }
}

/// Returns the parsed `messages.txt`.
pub(crate) fn table() -> &'static ProtoSchemaTable {
    static TABLE: LazyLock<ProtoSchemaTable> = LazyLock::new(|| {
        let table = table::parse(include_str!("wire/messages.txt"));
        table.expect("the table is constant, and a test reads it")
    });
    &TABLE
}

const fn rules(values_max: usize) -> ProtoDecodeRules {
    ProtoDecodeRules {
        values_max,
        message_values: MAP_VALUES,
        too_many_values: TOO_MANY_VALUES,
        depth_max: DEPTH_MAX,
        rejects_wrong_wire_type: false,
    }
}

#[cfg(test)]
mod large_call_tests;
#[cfg(test)]
mod tests;
