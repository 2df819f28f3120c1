//! The subset of etcd's gRPC API that the put and get benchmark needs: a client for both etcd and
//! Stoa's store, and a server for Stoa's store.

mod client;
mod message;
mod server;

pub use client::{Consistency, GrpcClient};
pub use server::serve;

/// Maximum concurrent calls per connection, more than any benchmark uses.
const STREAMS_MAX: u32 = 4_000;

/// Flow-control window, large enough that responses never wait for it.
const WINDOW_BYTES: u32 = 8 << 20;
