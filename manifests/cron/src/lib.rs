//! The schedules of CronJobs, in Kubernetes' dialect: five fields, descriptors such as `@daily`,
//! and `@every DURATION`.
//!
//! The crate reads no clock, and takes time zones from a bundled table, not from the host.
//!
//! Start reading at `schedule.rs`. `calendar.rs` defines what happens when a zone's clocks change.
//!
//! Tests are tables of schedules and their runs (`tests.rs`).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod schedule;

mod calendar;

mod field;

mod duration;

mod error;

#[cfg(test)]
mod tests;

pub use calendar::ClockChange;
pub use error::ScheduleError;
pub use schedule::{RUNS_ANNOTATION, START_ANNOTATION, Schedule, time_zone};
