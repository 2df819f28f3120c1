//! The API server: the Kubernetes resource API over the store. All kinds, including users'
//! CustomResourceDefinitions, use one engine.
//!
//! It never schedules, and never decides what a task does next: it checks, orders and stores the
//! decisions of others, and sends them to watches. Apart from heartbeats, all its state is in the
//! store.
//!
//! Start with `call.rs` (a request without HTTP), then `engine/write.rs` (what every write does), then
//! `verbs/`, one file each, `reconcilers.rs` (what the leader does after commits) and `hub.rs`
//! (watches). `edge/` is HTTP and TLS. The crates `cel`, `http2` and `objects` lie below this one.
//!
//! Unit tests check policy, tables and the like; `engine/tests` runs the engine over a real store
//! with one replica; and `tests/` uses unmodified clients over TLS.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod call;

pub mod write;

pub mod vault;

pub mod table;

pub mod render;

pub mod engine;

pub mod verbs;

pub mod read;

mod scope;

pub mod world;

pub mod admission;

pub mod ids;

pub mod special;

pub mod bootstrap;

pub mod pki;

pub mod authn;

pub mod authorize;

pub mod fair;

pub mod rate;

pub mod audit;

pub mod rbac;

pub mod impersonation;

pub mod review;

pub mod hub;

pub mod heartbeats;

mod figures;

pub mod members;

pub(crate) mod ambient;

pub mod edge;

mod reconcilers;

pub mod service;

pub mod backup;

pub use edge::extras::CLUSTER_ROUTES;
pub use service::{
    AuditOptions, Bootstrap, EnlistError, Handle, Leadership, Limits, Options, RunError, Service,
    StartError,
};
