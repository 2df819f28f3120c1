//! One machine's truth: starts, watches, isolates and reports tasks.
//!
//! The agent never decides what runs where, and never runs the same (uid, attempt) twice. Every
//! step is on disk before it is acted on, every command has a small supervisor that outlives the
//! agent, and every end is kept until the servers have it.
//!
//! Start reading at `task/run.rs` (one run's life), then `task/machine.rs` (all runs), then
//! `task/confine.rs`, `edge/process/supervise.rs` and `edge/service.rs`.
//! Executors of Mesos frameworks begin in `executor.rs`.
//!
//! Tests: the life of a run is a table over every state × event; supervisors, adoption and kills
//! are tried with real processes in `tests/agent`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod task;

mod detect;
mod edge;
mod executor;
mod fetch;
mod gpu;
mod homeward;
mod image;
mod life;
mod network;
mod options;
mod pressure;
mod room;
mod volume;

pub use client::JoinError;
pub use edge::kernel::signals::unblock_signals;
pub use edge::network::Networks;
pub use edge::process::supervise::supervise;
pub use edge::service::{Handle, RunError, Service, StartError};
pub use network::{NetworkOptions, NotASubnet, Subnet};
pub use options::Options;
