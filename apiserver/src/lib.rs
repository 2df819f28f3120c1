//! The API server: the Kubernetes resource API on top of the store. All kinds, including
//! CustomResourceDefinitions, share one engine.
//!
//! It never schedules and never decides what a task does next. It validates, orders and stores what
//! other components decide, and sends the changes to watches. Apart from heartbeats, all its state
//! is in the store.
//!
//! Start with `call.rs` (a request, independent of HTTP), then `engine/write.rs` (the steps common
//! to all writes), then `verbs/` (one file per verb), `reconcilers.rs` (the leader's control loops)
//! and `hub.rs` (watches). `edge/` is HTTP and TLS. This crate depends on the crates `cel`, `http2`
//! and `objects`.
//!
//! Unit tests cover authorization, tables and the like; `engine/tests` runs the engine on a real
//! single-replica store; `tests/` uses unmodified clients over TLS.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod call;

pub mod write;

mod vault;

mod table;

mod object_index;

mod view;

mod overview;

mod render;

mod engine;

mod memory_server;

pub mod verbs;

pub mod read;

mod scope;

mod staged_txn;

pub mod draft;

mod csr_pem;

mod duration;

mod event_fields;

mod task_fields;

#[cfg(test)]
mod testing;

pub mod admission;

mod ids;

mod service_ranges;

mod kinds;

mod plugins;

mod bootstrap;

pub mod pki;

pub mod authn;

pub mod authorize;

pub mod fair;

pub mod rate;

pub mod audit;

mod rbac;

mod impersonation;

mod review;

mod hub;

mod heartbeats;

mod cluster_counts;

mod members;

pub(crate) mod ambient;

mod edge;

mod reconcilers;

mod service;

pub mod backup;

pub use edge::handlers::console::ConsoleFileFn;
pub use edge::handlers::explanations::{ExplanationRequest, ExplanationSource};
pub use edge::handlers::mesos_access::MesosAccessFn;
pub use edge::handlers::stoa_routes::CLUSTER_ROUTES;
pub use memory_server::MemoryApiServer;
pub use service::{
    ApiLimits, AuditOptions, ConsoleOptions, Handle, Options, ServerBootstrap, ServerLeadership,
    ServerRunError, ServerStartError, Service, default_pod_network,
};
pub use service_ranges::{ClusterIpRange, NodePortRange, ServiceRangeFlags};
