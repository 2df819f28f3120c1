//! The agent: starts, monitors, isolates and reports the tasks of one host.
//!
//! The agent never decides placement and never runs the same (uid, attempt) twice. Every step is
//! written to disk before it takes effect, every command has a small supervisor that outlives the
//! agent, and every exit status is kept until the servers have stored it.
//!
//! Start reading at `task/run.rs` (the lifecycle of one run), then `task/task_manager.rs` (all
//! runs) and `edge/runner.rs`. For containers, start at `lifecycle.rs`, and for Mesos executors at
//! `executor.rs`. Supervisors, images and networks are in the crates `runtime`, `image` and `network`.
//!
//! Tests: the run lifecycle is tested as a table of every state × event. Supervisors, adoption and
//! kills are tested with real processes in `tests/agent`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod task;

mod cpu_average;

mod device_plugin;
mod edge;
mod executor;
mod failback;
mod finding;
mod gpu;
mod lifecycle;
mod metrics_page;
mod options;
mod pod_stats;
mod pressure;

mod idle_cpus;
mod probe;
mod start_remedy;
mod takeover;
mod volume;

pub use edge::doctor::DoctorPlan;
pub use edge::migrations::AgentMigrationError;
pub use edge::reset::{AgentResetError, ResetVolumes, detach_copy, has_agent_state, reset};
pub use edge::runner::{AgentRunError, AgentStartError, Handle, Service};
pub use edge::shutdown::{GRACE_MAX_DEFAULT, stop_tasks};
pub use edge::standby_process::{STANDBY_VERB, standby};
pub use edge::sync::heartbeat::HeartbeatState;
pub use edge::sync::identity::joined_name;
pub use finding::{FindingLevel, HostFinding};
pub use options::{KubeletListen, Options};
pub use stoa_image::credential_provider::CredentialProvider;
pub use stoa_image::sources::{RegistryMirror, RegistryOptions};
pub use stoa_manifests::kinds::agent::is_about_limits;
pub use stoa_network::edge::NetworkManager;
pub use stoa_network::edge::host::prepare_bridge_namespace;
pub use stoa_network::edge::service_table::can_program_nftables;
pub use stoa_network::{NetworkOptions, Subnet};
pub use stoa_runtime::edge::files::data_dir::remove_tree;
pub use stoa_runtime::edge::kernel::host::features as host_features;
pub use stoa_runtime::edge::kernel::oom_score::protect_from_oom_killer;
pub use stoa_runtime::edge::kernel::signals::unblock_signals;
pub use stoa_runtime::edge::kernel::subordinate_ids::SubordinateIds;
pub use stoa_runtime::edge::kernel::{procs, rootless};
pub use stoa_runtime::edge::process::cgroup::delegation::LEAF as CGROUP_LEAF;
pub use stoa_runtime::edge::process::stop_all;
pub use stoa_runtime::edge::process::supervise::supervise;
pub use stoa_runtime::script;
pub use stoa_services::{DnsConfig, IngressConfig};
pub use volume::persistent;
