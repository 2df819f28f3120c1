//! The calls and events of `mesos/v1/executor/executor.proto`.

use prost::Message;

use super::{Single, Text};

pub(crate) const CALL_SUBSCRIBE: u64 = 1;

pub(crate) const EVENT_SUBSCRIBED: u64 = 1;
pub(crate) const EVENT_LAUNCH: u64 = 2;
pub(crate) const EVENT_KILL: u64 = 3;
pub(crate) const EVENT_ACKNOWLEDGED: u64 = 4;
pub(crate) const EVENT_MESSAGE: u64 = 5;
pub(crate) const EVENT_ERROR: u64 = 6;
pub(crate) const EVENT_SHUTDOWN: u64 = 7;

#[derive(Message)]
pub(crate) struct Call {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) executor_id: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = "2")]
    pub(crate) framework_id: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) kind: Option<u64>,
    #[prost(message, optional, tag = "4")]
    pub(crate) subscribe: Option<Subscribe>,
    #[prost(message, optional, tag = "5")]
    pub(crate) update: Option<Single>,
    #[prost(message, optional, tag = "6")]
    pub(crate) message: Option<FrameworkMessage>,
}

#[derive(Message)]
pub(crate) struct Subscribe {
    #[prost(bytes, repeated, tag = "1")]
    pub(crate) unacknowledged_tasks: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) unacknowledged_updates: Vec<Single>,
}

#[derive(Message)]
pub(crate) struct FrameworkMessage {
    #[prost(bytes, required, tag = "2")]
    pub(crate) data: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Event {
    #[prost(uint64, required, tag = "1")]
    pub(crate) kind: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) subscribed: Option<Subscribed>,
    #[prost(message, optional, tag = "3")]
    pub(crate) acknowledged: Option<Acknowledged>,
    #[prost(message, optional, tag = "4")]
    pub(crate) launch: Option<Single>,
    #[prost(message, optional, tag = "5")]
    pub(crate) kill: Option<Single>,
    #[prost(message, optional, tag = "6")]
    pub(crate) message: Option<Single>,
    #[prost(message, optional, tag = "7")]
    pub(crate) error: Option<Text>,
}

#[derive(Message)]
pub(crate) struct Subscribed {
    #[prost(bytes, required, tag = "1")]
    pub(crate) executor_info: Vec<u8>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) framework_info: Vec<u8>,
    #[prost(bytes, required, tag = "3")]
    pub(crate) agent_info: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Acknowledged {
    #[prost(bytes, required, tag = "1")]
    pub(crate) task_id: Vec<u8>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) uuid: Vec<u8>,
}
