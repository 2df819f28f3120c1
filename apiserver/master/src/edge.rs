//! Everything of the master's API that touches the network, the clock and the dice.
#![allow(
    clippy::disallowed_methods,
    reason = "here the clock is read and ids are drawn"
)]

mod calendar;

pub mod calls;

pub mod launch;

pub mod line;

pub mod objects;

pub mod presence;

pub mod scheduler;

pub mod service;

pub mod subscribe;

pub mod zk;

use jiff::Timestamp;

/// The wall clock, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// The wall clock as Mesos writes it.
pub(crate) fn now_s() -> f64 {
    Timestamp::now().as_duration().as_secs_f64()
}
