//! The controllers: they compare each object's spec with the observed state and write the
//! difference. The allocator offers resources to frameworks, the scheduler binds tasks to agents,
//! and a list of reconcilers does the rest: reservations, agent liveness, retries, garbage
//! collection and more.
//!
//! The crate never links the store or the API server: it uses the HTTP API through `kube::Client`.
//! Every write is fenced by the current leader's epoch, and the next leader can rebuild all
//! in-memory state from list requests.
//!
//! Start reading at `core.rs`, then `reconcile.rs`, `allocator.rs`, `tracked_offers.rs`,
//! `placement.rs`. `docs/develop/adding-a-kind.md` shows how to add a controller for a new kind.
//! Everything outside `edge/` is pure: it takes events and `now`, and returns effects.
//!
//! Tests are scenarios (`tests/scenarios`) in the language of `sim.rs`. They run against a model of
//! the API server, audit the resource accounting after every step, and also run with events in
//! random order.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod core;

pub mod event;

pub mod effect;

pub mod write_operation;

pub mod object_cache;

pub mod model;

pub mod time;

mod select;

pub mod ledger;

mod spending;

pub mod queue;

mod fairness;

mod placement;

mod soft_holds;

mod tracked_offers;

mod demand;

mod count_limits;

pub mod defrag;

mod allocator;

mod agent_groups;

mod explain;

pub mod evict;

mod budgets;

mod preempt;

mod recovery;

mod reconcile;

mod task_events;

mod recorder;

pub mod expiry;

mod outbox;

mod edge;

pub mod txn;

pub use edge::{Error, Options, ReviewInbox, Service};
pub use fairness::Shares;
pub use placement::PlacementObstacle;
