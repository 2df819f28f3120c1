//! Startup, readiness and liveness probes: which probe is due, what its result means, and each
//! container's status.
//!
//! This module is pure. `edge/probe.rs` runs the probes and reports to the task manager.

pub(crate) mod grpc;
pub(crate) mod redirect;
pub(crate) mod spec;

pub(crate) mod container_prober;

pub(crate) mod container_status;

pub(crate) mod run_prober;

pub(crate) mod mesos_health;
