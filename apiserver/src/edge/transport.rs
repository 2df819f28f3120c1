//! Connections, HTTP/1.1, HTTP/2 and WebSockets, and the encoding of requests and responses.

pub(crate) mod agent_client;
pub(crate) mod compress;
mod connection_handler;
pub(crate) mod connection_limits;
pub(crate) mod deadline_body;
mod drained_body;
mod http2;
pub(crate) mod in_process_client;
pub(crate) mod join_client;
pub(crate) mod list_response;
pub(crate) mod listener;
pub(crate) mod negotiate;
pub(crate) mod request_body;
pub(crate) mod request_info;
pub(crate) mod request_origin;
pub(crate) mod response;
pub(crate) mod socket_fetch;
pub(crate) mod tunnels;
pub(crate) mod upgrade;
pub(crate) mod websocket;
pub(crate) mod write_coalescing;
