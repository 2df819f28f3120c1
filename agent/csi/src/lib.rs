//! gRPC over the Unix sockets of plugins: the Container Storage Interface, and the kubelet's APIs for
//! plugin registration and device plugins.
//!
//! It never retries a call and keeps no state. The agent decides which call to make, and records
//! that first.
//!
//! Start reading at `message.rs`, then `edge.rs`.
//!
//! Tests: `e2e/harness/src/csi` has a plugin that checks the order of the calls.

pub mod message;

mod error;

mod edge;

pub use edge::server::{GrpcRequest, GrpcResponse, listen, serve, unary};
pub use edge::{call, watch};
pub use error::CsiError;
pub use tonic::Status;
