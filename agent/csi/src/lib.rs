//! A client of the Container Storage Interface: gRPC over the Unix socket of a storage plugin.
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

pub use edge::call;
pub use error::CsiError;
