//! The agent: starts, monitors, isolates and reports the tasks of one host.
//!
//! The agent never decides placement and never runs the same (uid, attempt) twice. Every step is
//! written to disk before it takes effect, every command has a small supervisor that outlives the
//! agent, and every exit status is kept until the servers have stored it.
//!
//! Start reading at `task/run.rs` (the lifecycle of one run), then `task/task_manager.rs` (all
//! runs), `task/confine.rs`, `edge/process/supervise.rs` and `edge/runner.rs`. For Pods, start at
//! `pod.rs`, and for Mesos executors at `executor.rs`.
//!
//! Tests: the run lifecycle is tested as a table of every state × event. Supervisors, adoption and
//! kills are tested with real processes in `tests/agent`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod task;

mod detect;
mod disk_space;
mod edge;
mod executor;
mod failback;
mod fetch;
mod gpu;
mod image;
mod lifecycle;
mod network;
mod options;
mod pressure;
mod probe;
mod volume;

pub use edge::kernel::signals::unblock_signals;
pub use edge::network::NetworkManager;
pub use edge::network::service_table::can_program_nftables;
pub use edge::process::supervise::supervise;
pub use edge::runner::{AgentRunError, AgentStartError, Handle, Service};
pub use image::sources::{RegistryMirror, RegistryOptions};
pub use network::{NetworkOptions, Subnet};
pub use options::Options;
