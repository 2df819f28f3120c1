//! The pure logic of the Mesos scheduler API. `edge/scheduler.rs` does the I/O.
//!
//! `check.rs` validates a call, `accept.rs` plans what an ACCEPT launches, and `session.rs` turns
//! changes of a framework's objects into Mesos events.

pub(crate) mod accept;

pub(crate) mod agent_changes;

pub(crate) mod check;

pub(crate) mod events;

pub(crate) mod framework;

pub(crate) mod demand;

pub(crate) mod legacy_pools;

pub(crate) mod session;

pub(crate) mod submission;
