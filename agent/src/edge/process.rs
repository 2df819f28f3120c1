//! Processes of runs: preparation, launch, supervision, killing, and recovery after an agent
//! restart.

pub(crate) mod cgroup;
mod container;
pub(crate) mod downtime;
mod enter;
mod exit_status;
pub(crate) mod follow;
pub(crate) mod fork_server;
pub(crate) mod freezer;
mod init;
pub(crate) mod interrupted;
pub(crate) mod kill;
mod launch;
mod mesos_user;
mod namespace_user;
mod pid_namespace;
mod plain;
pub(crate) mod prepare;
mod process_set;
mod program;
pub(crate) mod recover;
mod steps;
pub(crate) mod supervise;
pub(crate) mod usage;
