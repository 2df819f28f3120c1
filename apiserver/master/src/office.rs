//! `Office`: what every request may need of its server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use jiff::Timestamp;
use kube::Client;
use serde_json::Value;

use crate::operator::Mirror;

/// Makes a client that acts as this user, in these groups: their rights apply.
pub type Acting = Arc<dyn Fn(&str, &[String]) -> Client + Send + Sync>;

/// Returns whether a user in some groups may use a verb on a resource of `stoa.dev`, given by its plural, namespace and
/// name. An empty namespace or name means all. It needs no leader.
pub type Authorize = Arc<dyn Fn(&str, &[String], &str, &str, (&str, &str)) -> bool + Send + Sync>;

/// What every request may need of its server.
#[derive(Clone)]
pub struct Office {
    /// Acts as the system: for statuses, which no user writes.
    pub client: Client,
    /// Acts as others.
    pub acting: Acting,
    /// The API's authorizer.
    pub authorize: Authorize,
    /// Name of this server.
    pub server: String,
    /// Where clients reach this endpoint.
    pub address: SocketAddr,
    /// What tells this cluster from others: Mesos's id of the master.
    pub cluster: String,
    /// When this server began to serve.
    pub started: Timestamp,
    /// The cluster as the operator API sees it, for all requests together.
    pub mirror: Mirror,
}

impl std::fmt::Debug for Office {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Office")
            .field("server", &self.server)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Office {
    /// The same for a client that has reached this server `at` this address: one that listens on all its addresses
    /// is where the client found it.
    #[must_use]
    pub fn reached(&self, at: SocketAddr) -> Self {
        let mut office = self.clone();
        if office.address.ip().is_unspecified() {
            office.address.set_ip(at.ip().to_canonical());
        }
        office
    }

    /// What this server says of itself (`MasterInfo`).
    #[must_use]
    pub fn master_info(&self) -> Value {
        let ip = match self.address.ip() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(ip) => ip.to_ipv4_mapped().unwrap_or(Ipv4Addr::LOCALHOST),
        };
        let host = self.address.ip().to_string();
        crate::scheduler::events::master_info(&self.cluster, &host, ip, self.address.port())
    }
}
