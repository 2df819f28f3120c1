//! `stoa provision`: an API client that starts and stops the hosts of one AgentGroup.
//!
//! The controllers decide which Agents exist. The provisioner records on an Agent that it starts the
//! host, and only then does so. When the Agent is deleted, it stops the host and removes the
//! finalizer. So a host that may exist always has an Agent, whenever a provisioner is killed.
//!
//! Start reading at `core.rs`. Everything outside `edge/` is pure, and the simulations run it.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod core;
pub mod edge;
mod host;
mod lease;
mod lent_pod;
mod message;
mod status;

pub use self::core::{Provisioner, ProvisionerSettings};
pub use lent_pod::agent_pod_template;
pub use message::{LentHost, ProvisionAction, ProvisionEvent};
pub use status::HostStatus;
