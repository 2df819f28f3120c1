//! The calls and events of `mesos/v1/scheduler/scheduler.proto`.

use prost::{Message, Oneof};

use super::{List, Single, Text};

pub(crate) const CALL_SUBSCRIBE: u64 = 1;

pub(crate) const EVENT_SUBSCRIBED: u64 = 1;
pub(crate) const EVENT_OFFERS: u64 = 2;
pub(crate) const EVENT_RESCIND: u64 = 3;
pub(crate) const EVENT_UPDATE: u64 = 4;
pub(crate) const EVENT_MESSAGE: u64 = 5;
pub(crate) const EVENT_FAILURE: u64 = 6;
pub(crate) const EVENT_ERROR: u64 = 7;

#[derive(Message)]
pub(crate) struct Call {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) framework_id: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) kind: Option<u64>,
    #[prost(oneof = "CallBody", tags = "3, 4, 5, 6, 8, 9, 10, 11, 15, 16, 19")]
    pub(crate) body: Option<CallBody>,
}

#[derive(Oneof)]
pub(crate) enum CallBody {
    #[prost(message, tag = "3")]
    Subscribe(Subscribe),
    #[prost(message, tag = "4")]
    Accept(Accept),
    #[prost(message, tag = "5")]
    Decline(Decline),
    #[prost(message, tag = "6")]
    Kill(Single),
    #[prost(message, tag = "8")]
    Acknowledge(Acknowledge),
    #[prost(message, tag = "9")]
    Reconcile(Reconcile),
    #[prost(message, tag = "10")]
    Message(FrameworkMessage),
    #[prost(message, tag = "11")]
    Request(List),
    #[prost(message, tag = "15")]
    Revive(Roles),
    #[prost(message, tag = "16")]
    Suppress(Roles),
    #[prost(message, tag = "19")]
    UpdateFramework(Subscribe),
}

#[derive(Message)]
pub(crate) struct Subscribe {
    #[prost(bytes, required, tag = "1")]
    pub(crate) framework_info: Vec<u8>,
    #[prost(string, repeated, tag = "2")]
    pub(crate) suppressed_roles: Vec<String>,
    #[prost(bytes, optional, tag = "3")]
    pub(crate) offer_constraints: Option<Vec<u8>>,
}

#[derive(Message)]
pub(crate) struct Accept {
    #[prost(bytes, repeated, tag = "1")]
    pub(crate) offer_ids: Vec<Vec<u8>>,
    #[prost(bytes, repeated, tag = "2")]
    pub(crate) operations: Vec<Vec<u8>>,
    #[prost(bytes, required, tag = "3")]
    pub(crate) filters: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Decline {
    #[prost(bytes, repeated, tag = "1")]
    pub(crate) offer_ids: Vec<Vec<u8>>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) filters: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Acknowledge {
    #[prost(bytes, required, tag = "1")]
    pub(crate) agent_id: Vec<u8>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) task_id: Vec<u8>,
    #[prost(bytes, required, tag = "3")]
    pub(crate) uuid: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Reconcile {
    #[prost(message, repeated, tag = "1")]
    pub(crate) tasks: Vec<ReconcileTask>,
}

#[derive(Message)]
pub(crate) struct ReconcileTask {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) task_id: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = "2")]
    pub(crate) agent_id: Option<Vec<u8>>,
}

#[derive(Message)]
pub(crate) struct FrameworkMessage {
    #[prost(bytes, required, tag = "1")]
    pub(crate) agent_id: Vec<u8>,
    #[prost(bytes, required, tag = "2")]
    pub(crate) executor_id: Vec<u8>,
    #[prost(bytes, required, tag = "3")]
    pub(crate) data: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct Roles {
    #[prost(string, repeated, tag = "1")]
    pub(crate) roles: Vec<String>,
}

#[derive(Message)]
pub(crate) struct Event {
    #[prost(uint64, required, tag = "1")]
    pub(crate) kind: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) subscribed: Option<Subscribed>,
    #[prost(message, optional, tag = "3")]
    pub(crate) offers: Option<List>,
    #[prost(message, optional, tag = "4")]
    pub(crate) rescind: Option<Single>,
    #[prost(message, optional, tag = "5")]
    pub(crate) update: Option<Single>,
    #[prost(message, optional, tag = "6")]
    pub(crate) message: Option<FrameworkMessage>,
    #[prost(message, optional, tag = "7")]
    pub(crate) failure: Option<Failure>,
    #[prost(message, optional, tag = "8")]
    pub(crate) error: Option<Text>,
}

#[derive(Message)]
pub(crate) struct Subscribed {
    #[prost(bytes, optional, tag = "1")]
    pub(crate) framework_id: Option<Vec<u8>>,
    #[prost(double, optional, tag = "2")]
    pub(crate) heartbeat_interval_seconds: Option<f64>,
    #[prost(bytes, optional, tag = "3")]
    pub(crate) master_info: Option<Vec<u8>>,
}

#[derive(Message)]
pub(crate) struct Failure {
    #[prost(bytes, required, tag = "1")]
    pub(crate) agent_id: Vec<u8>,
    #[prost(bytes, optional, tag = "2")]
    pub(crate) executor_id: Option<Vec<u8>>,
    #[prost(int32, optional, tag = "3")]
    pub(crate) status: Option<i32>,
}
