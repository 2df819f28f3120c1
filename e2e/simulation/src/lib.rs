//! Runs workloads on the real API verbs, store state, controllers and agent state machine, on one
//! thread in virtual time. Messages are lost, delayed and repeated, agents are cut off, Pods fail
//! and the leader changes.
//!
//! Only processes and transport are modelled. The crate reads no clock and does no I/O, so a seed
//! always gives the same run.
//!
//! Start reading at `world.rs`. `scenario.rs` is what the user does, and `checks.rs` what must hold.
//! [`allocator`] is a second simulation, of the allocator alone, which scripts drive.
//!
//! Its own tests run a few seeds, and show that each check finds a violation.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod world;

mod transport;

mod server;

mod leader;

mod host;

mod scenario;

mod checks;

pub mod allocator;

#[cfg(test)]
mod tests;

pub use world::{SeedSummary, run_seed};
