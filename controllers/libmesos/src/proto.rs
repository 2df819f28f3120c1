//! The messages of `mesos.proto`, with only the fields that the drivers read or write.
//!
//! The application's messages must pass through unchanged, and prost drops unknown fields. A
//! message that the drivers only pass on is therefore declared as bytes, which has the same
//! encoding. Enums are declared as numbers.

pub(crate) mod executor;
pub(crate) mod scheduler;

use prost::Message;

/// Decodes a message. Java and the server have encoded it, so a malformed one counts as empty.
pub(crate) fn decode<T: Message + Default>(bytes: &[u8]) -> T {
    T::decode(bytes).unwrap_or_default()
}

/// Returns an encoded message with the fields of `changes` set. Protobuf merges concatenated
/// messages, and the later value wins.
pub(crate) fn merged(message: &[u8], changes: &impl Message) -> Vec<u8> {
    [message, &changes.encode_to_vec()].concat()
}

/// Returns an encoded `FrameworkInfo` with its ID set, if there is one.
pub(crate) fn with_framework_id(info: &[u8], id: Option<&[u8]>) -> Vec<u8> {
    let changes = FrameworkInfo {
        id: id.map(<[u8]>::to_vec),
        ..FrameworkInfo::default()
    };
    merged(info, &changes)
}

/// Any message whose only field is a string: an ID, or an error.
#[derive(Message)]
pub(crate) struct Text {
    #[prost(string, required, tag = "1")]
    pub(crate) value: String,
}

/// Any message of which only the first field matters, and is passed on.
#[derive(Message)]
pub(crate) struct Single {
    #[prost(bytes, required, tag = "1")]
    pub(crate) value: Vec<u8>,
}

/// Like [`Single`], for a repeated field.
#[derive(Message)]
pub(crate) struct List {
    #[prost(bytes, repeated, tag = "1")]
    pub(crate) items: Vec<Vec<u8>>,
}

#[derive(Message)]
pub(crate) struct Credential {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) principal: Option<Vec<u8>>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) secret: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct FrameworkInfo {
    #[prost(string, optional, tag = "1")]
    pub(crate) user: Option<String>,
    #[prost(bytes, optional, tag = "3")]
    pub(crate) id: Option<Vec<u8>>,
    #[prost(double, optional, tag = "4")]
    pub(crate) failover_timeout: Option<f64>,
    #[prost(string, optional, tag = "6")]
    pub(crate) role: Option<String>,
    #[prost(string, optional, tag = "7")]
    pub(crate) hostname: Option<String>,
    #[prost(message, repeated, tag = "10")]
    pub(crate) capabilities: Vec<Capability>,
    #[prost(string, repeated, tag = "12")]
    pub(crate) roles: Vec<String>,
}

#[derive(Message)]
pub(crate) struct Capability {
    #[prost(uint64, required, tag = "1")]
    pub(crate) kind: u64,
}

#[derive(Message)]
pub(crate) struct MasterInfo {
    #[prost(string, required, tag = "1")]
    pub(crate) id: String,
    #[prost(uint64, required, tag = "2")]
    pub(crate) ip: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) port: u64,
}

/// `launch` lists `TaskInfo`s.
#[derive(Message)]
pub(crate) struct Operation {
    #[prost(uint64, required, tag = "1")]
    pub(crate) kind: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) launch: Option<List>,
    #[prost(message, optional, tag = "7")]
    pub(crate) launch_group: Option<LaunchGroup>,
}

#[derive(Message)]
pub(crate) struct LaunchGroup {
    #[prost(message, required, tag = "2")]
    pub(crate) task_group: List,
}

#[derive(Message)]
pub(crate) struct TaskInfo {
    #[prost(bytes, required, tag = "2")]
    pub(crate) task_id: Vec<u8>,
    #[prost(bytes, required, tag = "3")]
    pub(crate) agent_id: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct TaskStatus {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) task_id: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) state: Option<u64>,
    #[prost(string, optional, tag = "4")]
    pub(crate) message: Option<String>,
    #[prost(bytes, optional, tag = "5")]
    pub(crate) agent_id: Option<Vec<u8>>,
    #[prost(double, optional, tag = "6")]
    pub(crate) timestamp: Option<f64>,
    #[prost(bytes, optional, tag = "7")]
    pub(crate) executor_id: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "9")]
    pub(crate) source: Option<u64>,
    #[prost(uint64, optional, tag = "10")]
    pub(crate) reason: Option<u64>,
    #[prost(bytes, optional, tag = "11")]
    pub(crate) uuid: Option<Vec<u8>>,
}
