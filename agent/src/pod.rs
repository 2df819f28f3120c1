//! The agent's decisions about one Pod, as a kubelet makes them: which containers need a new plan,
//! what the supervisor must do, each container's status, and the Pod's events.
//!
//! This module is pure. `edge/pod.rs` reads and writes the records, and `task/process_set/pod.rs`
//! holds the decisions that the supervisor makes on its own.

pub(crate) mod events;
pub(crate) mod state;
mod status;
