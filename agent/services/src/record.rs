//! The parts of Services and EndpointSlices that routing needs. Every agent holds all of them, so
//! the rest is dropped on arrival.

use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use stoa_manifests::ingress::BackendProtocol;
use stoa_manifests::wire::SharedName;

use crate::route::{
    EndpointHost, EndpointProximity, EndpointScope, ServiceFrontend, ServiceProtocol, SourceRange,
};

/// The label that assigns an EndpointSlice to a Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The label that assigns a Service to another proxy.
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";

/// The older form of `spec.loadBalancerSourceRanges`.
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The condition of a Service whose `externalIPs` were stored without a check of permissions.
const EXTERNAL_IPS_HELD: &str = "ExternalIPsUnapproved";

/// Kubernetes' default for `sessionAffinityConfig.clientIP.timeoutSeconds`.
const AFFINITY_TIMEOUT_DEFAULT_S: u32 = 10_800;

/// A Service as the environment variables of a Pod describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceLink {
    /// The name of the Service.
    pub name: String,
    /// Its cluster IP.
    pub cluster_ip: Ipv4Addr,
    /// Its ports, in the order of its spec.
    pub ports: Vec<ServicePortSpec>,
}

/// One entry of a Service's `spec.ports`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePortSpec {
    /// Its name, or empty.
    pub name: String,
    /// Its protocol.
    pub protocol: ServiceProtocol,
    /// The port on the cluster IP.
    pub port: u16,
    /// The port on every node's addresses.
    pub node_port: Option<u16>,
}

/// What the name of a Service resolves to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ServiceTarget {
    ClusterIp(Ipv4Addr),
    Headless,
    ExternalName(String),
    /// Its `clusterIP` is no IPv4 address.
    Unallocated,
}

/// One Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceRecord {
    pub(crate) uid: String,
    pub(crate) target: ServiceTarget,
    pub(crate) ports: Vec<ServicePortSpec>,
    pub(crate) frontend: Arc<ServiceFrontend>,
    /// The ports that have an `appProtocol`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) app_protocols: Vec<(u16, BackendProtocol)>,
    /// The ports of an ExternalName whose `targetPort` is another number, each with that number.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) external_ports: Vec<(u16, u16)>,
    /// Whether it has no selector, so that no controller marks its endpoints as terminating.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_manual: bool,
}

/// One EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SliceRecord {
    /// The name of its Service, or empty.
    pub(crate) service: String,
    pub(crate) ports: Vec<ServicePortSpec>,
    pub(crate) hosts: Vec<Arc<EndpointHost>>,
}

impl ServiceRecord {
    pub(crate) fn new(service: &core::Service) -> Self {
        let default = core::ServiceSpec::default();
        let spec = service.spec.as_ref().unwrap_or(&default);
        let target = target(spec);
        let is_proxied = !service.labels().contains_key(PROXY_NAME_LABEL);
        let frontend = match target {
            ServiceTarget::ClusterIp(ip) if is_proxied => frontend(service, spec, ip),
            ServiceTarget::ClusterIp(_)
            | ServiceTarget::Headless
            | ServiceTarget::ExternalName(_)
            | ServiceTarget::Unallocated => ServiceFrontend::default(),
        };
        let port = |port: &core::ServicePort| {
            Some(ServicePortSpec {
                name: port.name.clone().unwrap_or_default(),
                protocol: protocol(port.protocol.as_deref())?,
                port: port_number(port.port)?,
                node_port: frontend
                    .cluster_ip
                    .and(port.node_port)
                    .and_then(port_number),
            })
        };
        let external_port = |port: &core::ServicePort| match port.target_port {
            Some(IntOrString::Int(number))
                if number != port.port && spec.external_name.is_some() =>
            {
                Some((port_number(port.port)?, port_number(number)?))
            }
            _ => None,
        };
        Self {
            external_ports: spec
                .ports
                .iter()
                .flatten()
                .filter_map(external_port)
                .collect(),
            uid: service.uid().unwrap_or_default(),
            is_manual: spec.selector.iter().flatten().next().is_none(),
            target,
            ports: spec.ports.iter().flatten().filter_map(port).collect(),
            frontend: Arc::new(frontend),
            app_protocols: spec
                .ports
                .iter()
                .flatten()
                .filter_map(app_protocol)
                .collect(),
        }
    }

    pub(crate) const fn cluster_ip(&self) -> Option<Ipv4Addr> {
        if let ServiceTarget::ClusterIp(ip) = self.target {
            Some(ip)
        } else {
            None
        }
    }
}

impl SliceRecord {
    pub(crate) fn new(slice: &EndpointSlice) -> Self {
        let port = |port: &EndpointPort| {
            Some(ServicePortSpec {
                name: port.name.clone().unwrap_or_default(),
                protocol: protocol(port.protocol.as_deref())?,
                port: port_number(port.port?)?,
                node_port: None,
            })
        };
        let service = slice.labels().get(SERVICE_NAME_LABEL);
        // The server checks addresses against the slice's type, so other types must not be parsed.
        let hosts = if slice.address_type == "IPv4" {
            let endpoints = slice.endpoints.iter().flatten();
            endpoints.filter_map(host).map(Arc::new).collect()
        } else {
            Vec::new()
        };
        Self {
            service: service.cloned().unwrap_or_default(),
            ports: slice.ports.iter().flatten().filter_map(port).collect(),
            hosts,
        }
    }
}

fn app_protocol(port: &core::ServicePort) -> Option<(u16, BackendProtocol)> {
    Some((
        port_number(port.port)?,
        BackendProtocol::of_app_protocol(port.app_protocol.as_ref()?),
    ))
}

fn target(spec: &core::ServiceSpec) -> ServiceTarget {
    if spec.type_.as_deref() == Some("ExternalName") {
        let name = spec.external_name.as_deref().unwrap_or_default();
        return ServiceTarget::ExternalName(name.trim_end_matches('.').to_owned());
    }
    match spec.cluster_ip.as_deref().unwrap_or_default() {
        "None" => ServiceTarget::Headless,
        text => text
            .parse()
            .map_or(ServiceTarget::Unallocated, ServiceTarget::ClusterIp),
    }
}

fn frontend(service: &core::Service, spec: &core::ServiceSpec, ip: Ipv4Addr) -> ServiceFrontend {
    let scope = |policy: &Option<String>| match policy.as_deref() {
        Some("Local") => EndpointScope::Local,
        _ => EndpointScope::Cluster,
    };
    let mut conditions = service
        .status
        .iter()
        .flat_map(|all| all.conditions.iter().flatten());
    let is_held = conditions.any(|condition| condition.type_ == EXTERNAL_IPS_HELD);
    let mut external_ips: Vec<Ipv4Addr> = if is_held {
        Vec::new()
    } else {
        let external = spec.external_ips.iter().flatten();
        external.filter_map(|text| text.parse().ok()).collect()
    };
    let mut load_balancer_ips = load_balancer_ips(service);
    for awaited in SharedName::awaited_by(&service.metadata) {
        match awaited {
            SharedName::ExternalIp(port) => external_ips.retain(|ip| Some(*ip) != port.address),
            SharedName::LoadBalancer(_) => load_balancer_ips.clear(),
            SharedName::Host(_) => {}
        }
    }
    ServiceFrontend {
        cluster_ip: Some(ip),
        external_ips,
        load_balancer_ips,
        source_ranges: source_ranges(service, spec),
        affinity_timeout_s: affinity_timeout_s(spec),
        internal_policy: scope(&spec.internal_traffic_policy),
        external_policy: scope(&spec.external_traffic_policy),
        preferred: match spec.traffic_distribution.as_deref() {
            Some("PreferSameNode") => EndpointProximity::Node,
            Some("PreferSameZone" | "PreferClose") => EndpointProximity::Zone,
            _ => EndpointProximity::Cluster,
        },
        health_check_node_port: spec.health_check_node_port.and_then(port_number),
    }
}

fn load_balancer_ips(service: &core::Service) -> Vec<Ipv4Addr> {
    let status = service.status.as_ref();
    let points = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    (points.into_iter().flatten())
        .filter(|point| point.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|point| point.ip.as_ref()?.parse().ok())
        .collect()
}

/// A list without any IPv4 range allows no client, not all of them.
fn source_ranges(service: &core::Service, spec: &core::ServiceSpec) -> Option<Vec<SourceRange>> {
    let field = spec.load_balancer_source_ranges.as_deref();
    let text = match field.unwrap_or_default() {
        [] => service.annotations().get(SOURCE_RANGES_ANNOTATION)?.clone(),
        ranges => ranges.join(","),
    };
    (!text.trim().is_empty()).then(|| text.split(',').filter_map(SourceRange::parse).collect())
}

fn affinity_timeout_s(spec: &core::ServiceSpec) -> Option<u32> {
    let config = spec.session_affinity_config.as_ref();
    let seconds = config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok());
    (spec.session_affinity.as_deref() == Some("ClientIP"))
        .then(|| seconds.unwrap_or(AFFINITY_TIMEOUT_DEFAULT_S))
}

fn host(endpoint: &Endpoint) -> Option<EndpointHost> {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let target = endpoint.target_ref.as_ref();
    Some(EndpointHost {
        ip: endpoint.addresses.first()?.parse().ok()?,
        node: endpoint.node_name.clone(),
        zone: endpoint.zone.clone(),
        is_ready: conditions.ready.unwrap_or(true),
        is_serving: conditions.serving.unwrap_or(true),
        is_terminating: conditions.terminating.unwrap_or(false),
        hostname: endpoint.hostname.clone().filter(|name| !name.is_empty()),
        target_uid: target.and_then(|target| target.uid.clone()),
    })
}

fn protocol(text: Option<&str>) -> Option<ServiceProtocol> {
    match text {
        None | Some("TCP") => Some(ServiceProtocol::Tcp),
        Some("UDP") => Some(ServiceProtocol::Udp),
        Some("SCTP") => Some(ServiceProtocol::Sctp),
        Some(_) => None,
    }
}

fn port_number(number: i32) -> Option<u16> {
    u16::try_from(number).ok().filter(|port| *port != 0)
}
