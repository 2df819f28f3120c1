//! The runtime's I/O layer: the kernel, the data directory and processes.
#![allow(
    clippy::disallowed_methods,
    reason = "the I/O layer reads the clock and spawns processes"
)]

pub mod kernel;

pub mod keyed_mutex;

pub mod files;

pub mod process;
