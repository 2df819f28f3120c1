//! Processes of runs: prepared, started, followed, killed, and found again after a restart.

pub(crate) mod absence;
pub(crate) mod cgroup;
mod enter;
mod fate;
mod first;
pub(crate) mod follow;
pub(crate) mod freezer;
pub(crate) mod kill;
mod launch;
mod member;
mod namespace_user;
pub(crate) mod nursery;
mod plain;
pub(crate) mod prepare;
mod program;
pub(crate) mod recover;
mod steps;
pub(crate) mod supervise;
mod team;
pub(crate) mod usage;
