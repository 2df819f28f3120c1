//! The agent as a client of the servers: joining, registration, heartbeats, the task watch, status
//! reports, and reverse tunnels for the servers' requests.

pub(crate) mod address;
mod candidacy;
pub(crate) mod heartbeat;
pub(crate) mod identity;
pub(crate) mod instance;
pub(crate) mod inventory;
pub(crate) mod loaded_images;
pub(crate) mod register;
pub(crate) mod report;
mod revocations;
pub(crate) mod routing;
pub(crate) mod saved_servers;
pub(crate) mod shutdown_notice;
pub(crate) mod tls;
pub(crate) mod tunnels;
pub(crate) mod watch;
