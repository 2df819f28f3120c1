//! The HTTP/1.1 listener for the Mesos APIs, used by both servers and agents.
//!
//! [`serve`] reads complete requests and passes them to a [`Service`]. A [`MesosResponse`] has
//! either a fixed length or a streaming body created by [`record_stream`]. Each record is sent as
//! exactly one HTTP chunk, because some clients depend on that. Idle connections are never closed,
//! because Mesos clients treat that as a master failure.
//!
//! Clients are isolated from each other: request sizes, connections and unread bytes are limited,
//! and a client that stalls mid-transfer is disconnected. Routing and authorization are up to the
//! service. To support that, [`owner`] identifies the user and process at the other end of a
//! loopback connection, and whether it is a task.
//!
//! Start reading at `edge/serve.rs`. The tests in `tests` use real sockets and raw bytes.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod body;
mod connection_limit;
mod connection_state;
mod edge;
mod request;

pub use body::MesosBody;
pub use edge::local_trust::LocalTrustPolicy;
pub use edge::owner;
pub use edge::record_stream::{
    RecordSender, RecordStreamClosed, RecordStreamLimits, record_stream,
};
pub use edge::serve::{Options, RequestBodyStream, Service, serve, serve_accepted};
pub use request::{MesosRequest, MesosResponse, text};
