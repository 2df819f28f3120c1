//! The agent's decisions about the containers of one Task, Pod or Mesos task: which need a new plan,
//! what the supervisor must do, each container's status, and a Pod's events. The three differ by
//! their `LifecyclePolicy`.
//!
//! This module is pure. `edge/lifecycle.rs` reads and writes the records, and `ProcessSet` holds the
//! decisions that the supervisor makes on its own.

pub(crate) mod events;
pub(crate) mod state;
pub(crate) mod status;

#[cfg(test)]
mod tests;
