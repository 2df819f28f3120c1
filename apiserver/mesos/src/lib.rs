//! The Mesos master APIs, implemented on Stoa's objects, so that frameworks written for Apache
//! Mesos run unmodified.
//!
//! This crate is a translation layer. A Mesos framework is a Framework, its tasks are Tasks and its
//! offers are Offers. All durable state lives in those objects, so any server can serve any
//! framework. The crate uses Stoa's API like any other client.
//!
//! `scheduler.rs` holds the pure logic of the scheduler API, and `edge.rs` does the I/O.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod context;

pub mod auth;

mod scheduler;

pub mod operator;

mod storage;

mod zk;

pub mod edge;

pub use context::{FaultDomain, MasterContext};
pub use edge::agent_access::AgentAccessReviewer;
pub use edge::console::ConsoleLocation;
pub use edge::service::{Options, paths, serve};
pub use operator::operator_calls;
pub use scheduler::submission::{AcceptFailure, AcceptSubmission};

/// The Mesos version that this API reports. Clients use it to decide which features are available.
pub const VERSION: &str = "1.11.0";
