//! Startup, readiness and liveness probes: which probe is due, what its result means, and whether
//! the run is ready.
//!
//! This module is pure. `edge/probe.rs` runs the probes.

pub(crate) mod grpc;
pub(crate) mod redirect;
pub(crate) mod spec;

pub(crate) mod container_prober;

pub(crate) mod run_prober;

pub(crate) mod mesos_health;
