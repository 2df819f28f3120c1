//! The agent's I/O layer: processes, files, the clock and the network.
//!
//! Modules are listed in dependency order.
#![allow(
    clippy::disallowed_methods,
    reason = "the I/O layer reads the clock and spawns processes"
)]

pub(crate) mod event_writer;

pub(crate) mod kubelet_dirs;

pub(crate) mod probe;

pub(crate) mod service_network;

pub(crate) mod device_records;

pub(crate) mod gpu;

mod nvidia_smi;

pub(crate) mod device_plugins;

pub(crate) mod prepare;

pub(crate) mod pressure;

pub(crate) mod sync;

pub(crate) mod volume;

pub(crate) mod disk_monitor;

pub(crate) mod run_keeper;
mod run_span;

pub(crate) mod http;

pub(crate) mod streaming;

pub(crate) mod lifecycle;

pub(crate) mod executor;

pub(crate) mod mesos_api;

pub(crate) mod migrations;

pub(crate) mod shutdown;

pub(crate) mod start_wait;

pub(crate) mod standby;

pub(crate) mod standby_process;

pub(crate) mod runner;

pub(crate) mod reset;

pub(crate) mod doctor;
