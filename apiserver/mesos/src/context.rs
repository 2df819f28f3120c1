//! `MasterContext`: server state shared by all requests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use jiff::Timestamp;
use kube::Client;
use serde_json::{Value, json};

/// Creates a client that impersonates a user with these groups.
pub(crate) type ImpersonateFn = Arc<dyn Fn(&str, &[String]) -> Client + Send + Sync>;

/// Returns whether a user with these groups may use a verb on a `stoa.dev` resource. The resource
/// is given by its plural, namespace and name. An empty namespace or name matches any. The check
/// works without a Raft leader.
pub(crate) type AuthorizeFn =
    Arc<dyn Fn(&str, &[String], &str, &str, (&str, &str)) -> bool + Send + Sync>;

/// Server state shared by all requests.
#[derive(Clone)]
pub struct MasterContext {
    /// A client with system permissions, for statuses that users may not write.
    pub client: Client,
    /// Creates clients that impersonate users.
    pub impersonate: ImpersonateFn,
    /// The API's authorizer.
    pub authorize: AuthorizeFn,
    /// Name of this server.
    pub server: String,
    /// The advertised address of this server's Mesos API.
    pub address: SocketAddr,
    /// The cluster id, reported as the Mesos master id.
    pub cluster: String,
    /// When this server started serving.
    pub started: Timestamp,
    /// This server's fault domain.
    pub domain: Option<FaultDomain>,
}

/// The region and zone of a server. It is written `REGION/ZONE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultDomain {
    /// Name of the region.
    pub region: String,
    /// Name of the zone in that region.
    pub zone: String,
}

impl std::str::FromStr for FaultDomain {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.rsplit_once('/') {
            Some((region, zone)) if !region.is_empty() && !zone.is_empty() => Ok(Self {
                region: region.to_owned(),
                zone: zone.to_owned(),
            }),
            Some(_) | None => Err("write REGION/ZONE, e.g. eu-west/a"),
        }
    }
}

impl std::fmt::Debug for MasterContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MasterContext")
            .field("server", &self.server)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl MasterContext {
    /// Returns the context for a client that connected to the local address `at`. If the server
    /// listens on a wildcard address, the context advertises the IP address of `at` instead.
    #[must_use]
    pub(crate) fn for_local_address(&self, at: SocketAddr) -> Self {
        let mut context = self.clone();
        if context.address.ip().is_unspecified() {
            context.address.set_ip(at.ip().to_canonical());
        }
        context
    }

    /// Returns this server's `MasterInfo`.
    #[must_use]
    pub fn master_info(&self) -> Value {
        let ip = match self.address.ip() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(ip) => ip.to_ipv4_mapped().unwrap_or(Ipv4Addr::LOCALHOST),
        };
        let host = self.address.ip().to_string();
        let port = self.address.port();
        let mut info = crate::scheduler::events::master_info(&self.cluster, &host, ip, port);
        if let Some(FaultDomain { region, zone }) = &self.domain {
            info["domain"] =
                json!({"fault_domain": {"region": {"name": region}, "zone": {"name": zone}}});
        }
        info
    }
}
