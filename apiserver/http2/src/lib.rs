//! A sans-I/O HTTP/2 server (RFC 9113): bytes in, events and bytes out. Stoa has its own because
//! thousands of agents each hold a mostly idle connection, which here takes a few hundred bytes and
//! no buffer (decision 020).
//!
//! This crate never reads a socket, a clock or a file, and does not interpret requests.
//! `apiserver/src/edge/transport/http2.rs` connects it to sockets and handlers. The benchmarks in `e2e` build
//! clients from its parts.
//!
//! Start with `session.rs` (one connection), then `frame.rs`, `request.rs` and `hpack.rs`.
//!
//! Unit tests check frames and HPACK against the RFCs' examples, and `session/tests.rs` tests whole
//! connections. `apiserver/tests` uses real clients, and `e2e/fuzz` feeds random frames.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod block;

pub mod frame;

pub mod flow;

pub mod hpack;

pub mod request;

pub mod streams;

pub mod session;
