//! Decides at which addresses and ports a Service port is reachable from this host, and which
//! endpoints each kind of client gets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use stoa_services::{
    EndpointScope, RouteEndpoint, ServiceId, ServicePortId, ServicePortRoute, ServiceProtocol,
    SourceRange,
};

use crate::subnet::Subnet;

/// What the rules depend on besides the Services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceHost {
    /// The range of cluster IPs.
    pub range: Subnet,
    /// The address of the agent's node. If it is loopback, the whole cluster is on this host.
    pub node_ip: Ipv4Addr,
    /// The addresses of the host's interfaces.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// The port on 127.0.0.1 of the agent's DNS server.
    pub dns_port: u16,
}

/// A destination of packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceHostPort {
    /// `None` for a node port, which is on all addresses of the host.
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) protocol: ServiceProtocol,
    pub(crate) port: u16,
}

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrafficOrigin {
    /// The agent's bridge, or a process of the host.
    Internal,
    /// Any other interface.
    External,
}

/// Identifies a frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FrontendKey {
    pub(super) origin: TrafficOrigin,
    pub(super) at: ServiceHostPort,
}

/// What happens to the new connections of one kind of client to one destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frontend {
    /// If there is none, the frontend has no rules, and the kernel or `hooks.rs` refuses.
    pub(super) endpoints: Vec<SocketAddrV4>,
    /// The addresses of the endpoints on this node, which may connect to themselves.
    pub(super) local_ips: Vec<Ipv4Addr>,
    /// Whether the endpoints must see the client's address.
    pub(super) keeps_source: bool,
    /// The Service port and its affinity timeout, in seconds.
    pub(super) affinity: Option<(ServicePortId, u32)>,
    /// The clients that may connect. `None` allows all.
    pub(super) sources: Option<Vec<SourceRange>>,
}

impl ServiceHost {
    pub(crate) fn has_address(&self, address: Ipv4Addr) -> bool {
        address.is_loopback() || self.addresses.contains(&address)
    }

    /// Returns true if a program of the host could listen on this destination.
    pub(super) fn owns(&self, at: ServiceHostPort) -> bool {
        let is_own = |address| self.has_address(address) && self.range.offset(address).is_none();
        at.address.is_none_or(is_own)
    }

    fn is_local(&self, endpoint: &RouteEndpoint) -> bool {
        endpoint.is_local() || self.node_ip.is_loopback()
    }

    /// Returns false for an endpoint on the loopback of another host.
    fn can_reach(&self, endpoint: &RouteEndpoint) -> bool {
        let is_elsewhere = endpoint.host.node.is_some() && !self.is_local(endpoint);
        !(endpoint.address.ip().is_loopback() && is_elsewhere)
    }
}

impl fmt::Display for ServiceHostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        write!(f, "{address}:{}/{}", self.port, self.protocol.as_str())
    }
}

pub(super) fn api_port() -> ServicePortId {
    ServicePortId {
        service: ServiceId::new("default", "kubernetes"),
        port: 443,
        protocol: ServiceProtocol::Tcp,
    }
}

pub(super) fn is_api(id: &ServicePortId) -> bool {
    id.service.namespace == "default" && id.service.name == "kubernetes"
}

pub(super) fn is_dns(id: &ServicePortId) -> bool {
    id.service.namespace == "kube-system" && id.service.name == "kube-dns" && id.port == 53
}

/// Returns the frontends of a Service port.
pub(super) fn frontends(
    route: &ServicePortRoute,
    host: &ServiceHost,
) -> BTreeMap<FrontendKey, Frontend> {
    let mut all = FrontendBuilder {
        route,
        host,
        frontends: BTreeMap::new(),
    };
    all.add_cluster_ip();
    all.add_node_port();
    let service = &route.frontend;
    for address in &service.external_ips {
        all.add_external_address(*address, None);
    }
    // The other agents serve their own addresses, since only they know which ports are in use there.
    let load_balancers = service.load_balancer_ips.iter();
    for address in load_balancers.filter(|address| host.has_address(**address)) {
        all.add_external_address(*address, service.source_ranges.as_ref());
    }
    all.frontends
}

struct FrontendBuilder<'a> {
    route: &'a ServicePortRoute,
    host: &'a ServiceHost,
    frontends: BTreeMap<FrontendKey, Frontend>,
}

impl FrontendBuilder<'_> {
    fn add_cluster_ip(&mut self) {
        let route = self.route;
        let service = &self.route.frontend;
        let mut frontend = self.frontend(service.internal_policy, |_| true);
        if is_dns(&route.id) && route.endpoints.is_empty() {
            let own = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.host.dns_port);
            frontend.endpoints = vec![own];
        }
        if let Some(address) = service.cluster_ip {
            self.add(
                TrafficOrigin::Internal,
                Some(address),
                route.id.port,
                frontend,
            );
        }
    }

    fn add_node_port(&mut self) {
        let Some(port) = self.route.node_port else {
            return;
        };
        for (origin, frontend) in self.by_origin() {
            self.add(origin, None, port, frontend);
        }
        let address = Some(Ipv4Addr::LOCALHOST);
        let frontend = self.on_loopback();
        self.add(TrafficOrigin::Internal, address, port, frontend);
    }

    fn add_external_address(&mut self, address: Ipv4Addr, sources: Option<&Vec<SourceRange>>) {
        let range = self.host.range;
        let port = self.route.id.port;
        if range.offset(address).is_some() {
            return;
        }
        let frontends = if address.is_loopback() {
            vec![(TrafficOrigin::Internal, self.on_loopback())]
        } else {
            self.by_origin().into()
        };
        for (origin, mut frontend) in frontends {
            frontend.sources = sources.cloned();
            if frontend.endpoints.is_empty() && !self.host.has_address(address) {
                // No Service has the first address of the range, so the connection is refused.
                frontend.endpoints = vec![SocketAddrV4::new(range.network(), port)];
            }
            self.add(origin, Some(address), port, frontend);
        }
    }

    /// As in Kubernetes, the external traffic policy does not apply to Pods and to the host.
    fn by_origin(&self) -> [(TrafficOrigin, Frontend); 2] {
        let policy = self.route.frontend.external_policy;
        let internal = self.frontend(EndpointScope::Cluster, |_| true);
        let external = Frontend {
            keeps_source: policy == EndpointScope::Local,
            ..self.frontend(policy, |endpoint| !endpoint.address.ip().is_loopback())
        };
        [
            (TrafficOrigin::Internal, internal),
            (TrafficOrigin::External, external),
        ]
    }

    /// The kernel does not send a packet from a loopback address to another host.
    fn on_loopback(&self) -> Frontend {
        self.frontend(EndpointScope::Cluster, |one| self.host.is_local(one))
    }

    fn frontend(
        &self,
        scope: EndpointScope,
        is_wanted: impl Fn(&RouteEndpoint) -> bool,
    ) -> Frontend {
        let selected = self.route.selected(scope).into_iter();
        let usable = selected.filter(|one| self.host.can_reach(one) && is_wanted(one));
        let local = usable.clone().filter(|endpoint| endpoint.is_local());
        let timeout_s = self.route.frontend.affinity_timeout_s;
        Frontend {
            endpoints: usable.map(|endpoint| endpoint.address).collect(),
            local_ips: local.map(|endpoint| *endpoint.address.ip()).collect(),
            keeps_source: false,
            affinity: timeout_s.map(|timeout_s| (self.route.id.clone(), timeout_s)),
            sources: None,
        }
    }

    fn add(&mut self, origin: TrafficOrigin, address: Option<Ipv4Addr>, port: u16, to: Frontend) {
        let at = ServiceHostPort {
            address,
            protocol: self.route.id.protocol,
            port,
        };
        self.frontends.insert(FrontendKey { origin, at }, to);
    }
}
