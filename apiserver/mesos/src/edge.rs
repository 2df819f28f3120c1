//! All code of the master API that uses the network, the clock or randomness.
#![allow(
    clippy::disallowed_methods,
    reason = "this module reads the clock and generates random ids"
)]

mod agent_watch;

pub(crate) mod calls;

pub(crate) mod console;

pub(crate) mod launch;

pub(crate) mod framework_stream;

pub mod subresources;

pub(crate) mod lease;

pub(crate) mod agent_access;

pub(crate) mod scheduler;

pub(crate) mod service;

mod storage;

pub(crate) mod subscribe;

pub(crate) mod zk;

use jiff::Timestamp;

/// Returns the current time in Unix milliseconds.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Returns the current time in Unix seconds, the format of Mesos timestamps.
pub(crate) fn now_s() -> f64 {
    Timestamp::now().as_duration().as_secs_f64()
}
