//! Runs workloads on the real API verbs, store state, controllers and agent state machine, on one
//! thread in virtual time. Messages are lost, delayed and repeated, agents are cut off, Pods fail
//! and the leader changes.
//!
//! Only processes and transport are modelled. The crate reads no clock and does no I/O, so a seed
//! always gives the same run.
//!
//! Start reading at `world.rs`. Three campaigns run in it: `workload_campaign.rs` changes one workload
//! (`scenario.rs`, `checks.rs`), `outage_campaign.rs` takes the servers away from a whole cluster, and
//! `restore_campaign.rs` returns them to a snapshot.
//! [`allocator`] is a second simulation, of the allocator alone, which scripts drive. [`cost`] runs
//! objects through their lives without faults, so that the work can be counted.
//!
//! Its own tests run a few seeds, and show that each check finds a violation.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod world;

mod transport;

mod server;

mod stored_object;

mod replicas;

mod leader;

mod periodic;

mod host;

mod provider;

mod workload_campaign;

mod scenario;

mod checks;

mod fields;

mod outage_campaign;

mod restore_campaign;

pub mod allocator;

pub mod cost;

mod seeds;

#[cfg(test)]
mod tests;

pub use outage_campaign::run_outage_seed;
pub use restore_campaign::run_restore_seed;
pub use seeds::parse_seeds;
pub use workload_campaign::run_seed;
pub use world::SeedSummary;
