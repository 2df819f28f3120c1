//! Decodes protobuf messages to JSON, driven by a schema in text form. The Kubernetes API and the
//! Mesos API both use it, each with its own schema.
//!
//! The crate knows no particular message and does no I/O.
//!
//! Start with `table.rs`, the schema, then `read.rs`, the decoder.
//!
//! The two users test the decoder with bodies from real clients, and with corrupt ones.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod table;

pub mod read;

pub mod cursor;

pub mod error;
