//! The `stoa.dev` API types: every kind with its schema, defaults and validation, plus exact
//! resource arithmetic, the task lifecycle and manifest decoding.
//!
//! The crate does no I/O, reads no clock, uses no randomness and knows neither the store nor the
//! network. Everything is a pure function of its arguments.
//!
//! **Stable** between releases are the types and fields of [`kinds`] and [`bundle`], [`resources`],
//! [`lifecycle::TaskState`], and the items of [`accept`] that the examples use. They gain fields and
//! variants as the API does: write `..Default::default()`, or decode a manifest, and give a `match` a
//! wildcard arm. The rest is public for Stoa's own crates.
//!
//! Start reading at `lifecycle.rs`, then `resources.rs`, then `kinds/task.rs`.
//!
//! Tests are table-driven: the lifecycle over every state and event, arithmetic against a
//! wide-integer model, decoding against annotated documents, and every file in `examples/`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod lifecycle;

pub mod resources;

pub mod subnet;

pub mod kinds;

pub mod names;

pub mod pod_group;
pub mod ports;

pub mod sizes;

pub mod condition;

pub mod duration;

pub mod explain;

pub mod jsonpath;

pub mod pattern;

pub mod url;

pub mod bundle;

pub mod references;

pub mod selector;

pub mod feasibility;

pub mod dependency;

pub mod accept;

pub mod derived;

pub mod entitlement;

pub mod storage;

pub mod csi;

pub mod workload;

pub mod restore;

pub mod ingress;

pub mod mesos_dns;

pub mod wire;

pub mod client_load;

pub mod stored_bytes;

pub mod token;

pub mod codec;

pub mod value_budget;

pub mod decode;

pub mod schema;

pub mod validate;
