//! Decides which free capacity is kept from ordinary placement: for guarantees that are not lent
//! (`guarantees.rs`), for large tasks and gangs that would starve (`starvation.rs`), and for the
//! daemons of new hosts (`daemons.rs`).
//!
//! Nothing is stored. The holds are planned again from the cache before allocation rounds, so a new
//! leader has them before it places its first task.

mod daemons;
mod earliest_fit;
mod guarantees;
mod runs;
mod starvation;

pub(crate) use daemons::{DaemonHolds, daemon_requests};
pub(crate) use earliest_fit::{EarliestFitInput, can_ever_fit};
pub(crate) use guarantees::GuaranteeHolds;
pub(crate) use runs::{ExpectedRun, ExpectedRuns, StartEstimate};
pub(crate) use starvation::{StarvationHolds, StarvedUnit};
