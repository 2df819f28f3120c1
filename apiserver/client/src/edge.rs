//! All code that uses the network, the clock or randomness.
#![allow(
    clippy::disallowed_methods,
    reason = "this module reads the clock and generates random ids"
)]

pub(crate) mod ambient;

pub(crate) mod api;

pub(crate) mod connect;

pub mod dialler;

pub mod event_writer;

pub mod exchange;

mod exec_plugin;

pub mod failover;

pub mod list_watch;

pub mod join;

pub mod objects;

pub mod outgoing;

pub mod proxy;

pub(crate) mod servers;

pub mod socket;

pub mod submit;

mod token_file;

#[cfg(unix)]
pub mod task_mark;
