//! The subset of etcd's gRPC API that the put and get benchmark needs: a client for both etcd and
//! Stoa's store, and a server for Stoa's store.
//!
//! A gRPC call is an HTTP/2 POST to `/<package>.<Service>/<Method>`. Both bodies are a protobuf
//! message with a five-byte prefix (compression flag and length), and the result is in the
//! `grpc-status` trailer.

mod client;
mod message;
mod server;

pub use client::{Consistency, GrpcClient};
pub use server::serve;

/// Method that stores a value under a key.
const PUT: &str = "/etcdserverpb.KV/Put";

/// Method that reads a key.
const RANGE: &str = "/etcdserverpb.KV/Range";

const CONTENT_TYPE: &str = "application/grpc";

/// Trailer with the status code; 0 means OK.
const STATUS: &str = "grpc-status";

/// Trailer with the error message.
const MESSAGE: &str = "grpc-message";

/// Maximum concurrent calls per connection, more than any benchmark uses.
const STREAMS_MAX: u32 = 4_000;

/// Flow-control window, large enough that responses never wait for it.
const WINDOW_BYTES: u32 = 8 << 20;
