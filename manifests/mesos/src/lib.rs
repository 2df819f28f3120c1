//! The parts of the Mesos API that need no cluster: JSON and protobuf encoding, and conversion to
//! and from Stoa's types.
//!
//! A message is stored and sent as a `serde_json::Value` in the JSON form of the v1 API: enums by
//! name, bytes in Base64, unset fields omitted. `wire.rs` encodes and decodes it, and `message.rs`
//! has its structs. The other files convert ids and roles (`names.rs`), resources (`amounts.rs`,
//! `resource.rs`, `agent_resources.rs`), tasks to launch (`launch.rs`), task statuses (`status.rs`)
//! and offers (`offer.rs`).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod wire;

pub mod message;

pub mod names;

pub mod amounts;

pub mod resource;

pub mod agent_resources;

pub mod fields;

pub mod launch;

pub mod check_status;

pub mod network_status;

pub mod status;

pub mod offer;
