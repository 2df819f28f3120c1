//! Processes of runs: preparation, launch, supervision, killing, and recovery after an agent
//! restart.

mod account_uid;
pub mod cgroup;
mod claimant;
mod container;
mod descendants;
pub mod downtime;
mod enter;
mod exit_status;
pub mod follow;
pub mod fork_server;
pub mod freezer;
mod init;
pub mod interrupted;
pub mod kill;
mod launch;
mod mesos_user;
mod namespace_user;
mod pid_namespace;
mod pilot;
mod plain;
pub mod prepare;
mod private_dirs;
mod process_set;
mod program;
pub mod recover;
pub mod reuse;
mod run_markers;
mod run_meter;
pub mod script;
mod spawn;
mod steps;
pub mod stop_all;
pub mod supervise;
mod supervisor_output;
pub mod usage;

pub use self::namespace_user::{Login, use_login};
