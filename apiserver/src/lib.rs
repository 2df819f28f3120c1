//! The API server: the Kubernetes resource API on top of the store. All kinds, including
//! CustomResourceDefinitions, share one engine.
//!
//! It never schedules and never decides what a task does next. It validates, orders and stores what
//! other components decide, and sends the changes to watches. Apart from heartbeats, all its state
//! is in the store.
//!
//! Start with `call.rs` (a request, independent of HTTP), then `engine/write.rs` (the steps common
//! to all writes), then `reconcilers.rs` (the leader's control loops) and `hub.rs` (watches).
//! `edge/` is HTTP and TLS. The verbs, the rules of kinds and admission are in the crate `registry`.
//!
//! Unit tests cover authentication, tables and the like; `engine/tests` runs the engine on a real
//! single-replica store; `tests/` uses unmodified clients over TLS.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod call;

mod table;

mod object_index;

mod view;

mod overview;

mod render;

mod engine;

mod leader_api;

mod memory_server;

mod scope;
mod sealed_variables;

mod server_annotations;

mod bootstrap;

mod migrations;

pub mod pki;

pub mod authn;

pub mod fair;

mod flow_control;

pub mod audit;

mod impersonation;

mod review;

mod hub;

mod heartbeats;

mod leader_contact;

mod clock_record;

mod credential_expiry;

mod cluster_counts;

mod controller_progress;

mod members;

mod load_balancer;

mod log_tails;

mod run_sources;

mod array_files;

pub(crate) mod ambient;

mod edge;

mod reconcilers;

mod service;

pub mod backup;

pub use credential_expiry::CredentialOwner;
pub use edge::auth::oidc::OidcOptions;
pub use edge::context::MesosAccessFn;
pub use edge::controller_health::ControllerMonitor;
pub use edge::explanations::{ExplanationRequest, ExplanationSource, WorkQuery};
pub use edge::options::ConsoleFileFn;
pub use edge::routes::route_patterns;
pub use edge::snapshot_status::SnapshotSchedule;
pub use engine::local_allocator::{LaunchReviewer, ScoreRequest, ScoreSource};
pub use heartbeats::Heartbeats;
pub use leader_contact::LeaderContact;
pub use members::quorum::{MemberVote, VoterCount};
pub use members::{ListedSplit, SplitDecision};
pub use memory_server::{MemoryApiServer, MemoryRestoreWrite};
pub use migrations::directory::{DataVersionError, check_data_dir};
pub use reconcilers::MemoryReconcilers;
pub use service::{
    ApiLimits, AuditOptions, ConsoleOptions, Handle, Options, ServerBootstrap, ServerLeadership,
    ServerRunError, ServerStartError, Service, default_pod_network,
};
pub use stoa_registry::apply_order;
pub use stoa_registry::service_ranges::{ClusterIpRange, NodePortRange, ServiceRangeFlags};
pub use stoa_store::{KeyChange, SplitSide};
