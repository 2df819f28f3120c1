//! What Mesos's master answered, from Stoa's own objects: frameworks written for Apache Mesos run unmodified.
//!
//! It is a translator. A Mesos framework is a Framework, its tasks are Tasks, its offers Offers; whatever must
//! not be forgotten is in them, so every server can serve every framework. It speaks to the API as any client
//! does.
//!
//! `scheduler.rs` has the rules of the scheduler API, `edge.rs` performs them.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

pub mod office;

pub mod callers;

pub mod scheduler;

pub mod operator;

pub mod zk;

pub mod edge;

pub use edge::service::{Options, paths, serve};
pub use office::Office;
pub use operator::operator_calls;

/// The version that this API claims: clients decide by it what they may ask for.
pub const VERSION: &str = "1.11.0";
