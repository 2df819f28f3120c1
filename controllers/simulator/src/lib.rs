//! The simulator behind `stoa simulate`: runs the controllers against a model of the API server, in
//! virtual time.
//!
//! Nothing here uses a clock or random numbers, so the same input gives the same report.
//!
//! To try a scheduler of `stoa-framework`, read a plan with [`PlanFiles`] and call [`compare`].
//!
//! Start reading at `replay.rs`. `server.rs` is the model, and `scheduler.rs` runs an external scheduler.
//!
//! `tests/traces` replays each trace format. The allocator's scenarios in `e2e/simulation` compare
//! the model with the real verbs.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod replay;

pub mod server;

pub mod scheduler;

mod edge;

pub use edge::{PlanFileError, PlanFiles, read_manifests};
pub use replay::{SchedulerComparison, compare};
