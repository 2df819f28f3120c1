//! The pure logic of the Mesos scheduler API. `edge/scheduler.rs` does the I/O.
//!
//! `check.rs` validates a call, `accept.rs` plans what an ACCEPT launches, and `session.rs` turns
//! changes of a framework's objects into Mesos events.

pub mod accept;

pub mod check;

pub mod events;

pub mod framework;

pub mod session;
