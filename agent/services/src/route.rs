//! One port of a Service with its endpoints, and Kubernetes' choice among them.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The namespace and name of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceId {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// The protocol of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ServiceProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// Identifies one port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServicePortId {
    /// The Service.
    pub service: ServiceId,
    /// `spec.ports[].port`.
    pub port: u16,
    /// `spec.ports[].protocol`.
    pub protocol: ServiceProtocol,
}

/// Which endpoints may receive a kind of traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointScope {
    /// Those of all nodes.
    #[default]
    Cluster,
    /// Only those of the node that received the traffic.
    Local,
}

/// How close an endpoint is to this node, the closest last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EndpointProximity {
    /// On any node.
    #[default]
    Cluster,
    /// On a node of the same zone.
    Zone,
    /// On this node.
    Node,
}

/// A range of IPv4 client addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRange {
    /// The first address: the bits after the prefix are zero.
    pub network: Ipv4Addr,
    /// The length of the prefix, at most 32.
    pub prefix_len: u8,
}

/// The addresses and policies that all ports of a Service share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFrontend {
    /// `None` if the Service is headless or belongs to another proxy. Such a port needs no rules.
    pub cluster_ip: Option<Ipv4Addr>,
    /// `spec.externalIPs`.
    pub external_ips: Vec<Ipv4Addr>,
    /// The addresses in `status.loadBalancer.ingress`, except those with `ipMode: Proxy`.
    pub load_balancer_ips: Vec<Ipv4Addr>,
    /// The clients that may use `load_balancer_ips`. `None` allows all.
    pub source_ranges: Option<Vec<SourceRange>>,
    /// With `sessionAffinity: ClientIP`, how long an idle client keeps its endpoint.
    pub affinity_timeout_s: Option<u32>,
    /// `spec.internalTrafficPolicy`: applies to the cluster IP.
    pub internal_policy: EndpointScope,
    /// `spec.externalTrafficPolicy`: applies to the node port and the other addresses.
    pub external_policy: EndpointScope,
    /// `spec.trafficDistribution`: the proximity up to which closer endpoints are preferred.
    #[serde(default)]
    pub preferred: EndpointProximity,
    /// `spec.healthCheckNodePort`.
    pub health_check_node_port: Option<u16>,
}

/// One endpoint of an EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointHost {
    /// Its first address.
    pub ip: Ipv4Addr,
    /// The node on which it runs.
    pub node: Option<String>,
    /// The zone of that node.
    pub zone: Option<String>,
    /// `conditions.ready`.
    pub is_ready: bool,
    /// `conditions.serving`.
    pub is_serving: bool,
    /// `conditions.terminating`.
    pub is_terminating: bool,
    /// Its DNS label under a headless Service.
    pub hostname: Option<String>,
    /// The uid of its Pod or Task.
    pub target_uid: Option<String>,
}

/// An endpoint of one Service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteEndpoint {
    /// Where the traffic goes.
    pub address: SocketAddrV4,
    /// Where it runs, seen from this agent's node.
    pub proximity: EndpointProximity,
    /// Its conditions and identity.
    pub host: Arc<EndpointHost>,
}

/// Everything that is needed to route one port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePortRoute {
    /// The Service, port and protocol.
    pub id: ServicePortId,
    /// The name of the port, or empty.
    pub name: String,
    /// The port on every node's addresses.
    pub node_port: Option<u16>,
    /// The addresses and policies of the Service.
    pub frontend: Arc<ServiceFrontend>,
    /// Whether the Service has no selector, so that no controller marks its endpoints as terminating.
    pub is_manual: bool,
    /// All endpoints, whatever their conditions: sorted by address, each address once.
    pub endpoints: Vec<RouteEndpoint>,
}

impl ServiceId {
    /// Returns the id of the Service `name` in `namespace`.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl fmt::Display for ServiceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl ServiceProtocol {
    /// Returns the API's spelling: `TCP`, `UDP` or `SCTP`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }
}

impl SourceRange {
    /// Parses a range such as `10.0.0.0/8`. Returns `None` for anything else, also for IPv6.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix_len) = text.trim().split_once('/')?;
        let prefix_len = prefix_len.parse().ok().filter(|len| *len <= 32)?;
        Some(Self::around(address.parse().ok()?, prefix_len))
    }

    /// Returns the range of this prefix length that contains `address`.
    #[must_use]
    pub fn around(address: Ipv4Addr, prefix_len: u8) -> Self {
        let host_bits = u32::MAX.checked_shr(prefix_len.into()).unwrap_or(0);
        Self {
            network: Ipv4Addr::from_bits(address.to_bits() & !host_bits),
            prefix_len,
        }
    }

    /// Returns true if the address is in the range.
    #[must_use]
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        Self::around(address, self.prefix_len) == *self
    }
}

impl RouteEndpoint {
    /// Returns a number that names the endpoint on every agent and in every release: its FNV-1a hash.
    pub(crate) fn cookie(&self) -> u64 {
        let uid = self.host.target_uid.iter().flat_map(|uid| uid.bytes());
        let ip = self.address.ip().octets();
        let port = self.address.port();
        let bytes = uid.chain(ip).chain(port.to_be_bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        })
    }

    /// Returns true if it runs on this agent's node.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.proximity == EndpointProximity::Node
    }
}

impl ServicePortRoute {
    pub(crate) fn endpoint(&self, address: SocketAddrV4) -> Option<&RouteEndpoint> {
        let found = (self.endpoints).binary_search_by_key(&address, |endpoint| endpoint.address);
        self.endpoints.get(found.ok()?)
    }

    /// Returns true if this Pod or Task, at this address, still receives new connections.
    pub(crate) fn selects(&self, scope: EndpointScope, endpoint: &RouteEndpoint) -> bool {
        self.endpoint(endpoint.address).is_some_and(|current| {
            let is_in_scope = scope == EndpointScope::Cluster || current.is_local();
            current.host.target_uid == endpoint.host.target_uid
                && (current.host.is_ready && is_in_scope || self.selected(scope).contains(&current))
        })
    }

    /// Returns the endpoints that receive new connections: the ready ones in `scope`, as close as
    /// the Service prefers, or if there are none, those that still serve while they terminate.
    #[must_use]
    pub fn selected(&self, scope: EndpointScope) -> Vec<&RouteEndpoint> {
        let matching = |is_usable: fn(&EndpointHost) -> bool| -> Vec<&RouteEndpoint> {
            let all = self.endpoints.iter();
            all.filter(|endpoint| scope == EndpointScope::Cluster || endpoint.is_local())
                .filter(|endpoint| is_usable(&endpoint.host))
                .collect()
        };
        let mut ready = matching(|host| host.is_ready);
        let Some(closest) = ready.iter().map(|endpoint| endpoint.proximity).max() else {
            return matching(|host| host.is_serving && host.is_terminating);
        };
        ready.retain(|endpoint| endpoint.proximity >= closest.min(self.frontend.preferred));
        ready
    }
}
