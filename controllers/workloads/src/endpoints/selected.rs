//! The Pods and Tasks that a Service selects, as endpoints.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use k8s_openapi::api::core::v1::{ContainerPort, ObjectReference, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_manifests::kinds::agent::ZONE_LABEL;
use stoa_manifests::kinds::agent_group::is_borrowed;
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_manifests::lifecycle::{AGENT_STOPPED, TaskState};
use stoa_manifests::selector::selector_of;

use crate::cache::WorkloadCache;
use crate::cached_pod::CachedPod;
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};
use crate::pods;

/// A port of a Service, with the number that it has on some endpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResolvedPort {
    /// Empty for the only port of a Service.
    pub name: String,
    pub number: i32,
    pub protocol: String,
    pub app_protocol: Option<String>,
}

/// Endpoints, grouped by their sorted ports.
pub(super) type EndpointGroups = BTreeMap<Vec<ResolvedPort>, Vec<Endpoint>>;

/// What a Pod or a Task contributes to an endpoint.
pub(super) struct SelectedTarget<'a> {
    reference: ObjectReference,
    address: Ipv4Addr,
    node: Option<&'a str>,
    hostname: Option<String>,
    is_serving: bool,
    is_terminating: bool,
}

/// Returns the selector of a Service whose endpoints the controllers maintain.
pub(super) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    let is_alias = spec.type_.as_deref() == Some("ExternalName");
    let selector = spec.selector.as_ref();
    selector.filter(|labels| !is_alias && !labels.is_empty())
}

pub(super) fn is_headless(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| spec.cluster_ip.as_deref() == Some("None"))
}

/// Returns the endpoints of a Service.
pub(super) fn endpoints(service: &Service, cache: &WorkloadCache) -> EndpointGroups {
    let mut groups = EndpointGroups::new();
    let Some(labels) = selector(service) else {
        return groups;
    };
    let Some(spec) = &service.spec else {
        return groups;
    };

    let publishes_all = spec.publish_not_ready_addresses == Some(true);
    let mut add = |target, number: &dyn Fn(&ServicePort) -> Option<i32>| {
        let resolved = spec.ports.iter().flatten().filter_map(|port| {
            Some(ResolvedPort {
                name: port.name.clone().unwrap_or_default(),
                number: number(port)?,
                protocol: protocol(port.protocol.as_deref()).to_owned(),
                app_protocol: port.app_protocol.clone(),
            })
        });
        let mut ports: Vec<_> = resolved.collect();
        ports.sort();
        let endpoint = to_endpoint(target, publishes_all, cache);
        groups.entry(ports).or_default().push(endpoint);
    };
    let selector = selector_of(Some(labels));
    for pod in cache.pods.selected(service.namespace(), &selector) {
        if let Some(target) = pod_target(pod, service.name(), cache) {
            add(target, &|port| pod_port(pod, port, cache));
        }
    }
    for task in cache.tasks.selected(service.namespace(), &selector) {
        if let Some(target) = task_target(task, cache) {
            add(target, &|port| task_port(task, port));
        }
    }
    groups
}

pub(super) fn to_endpoint(
    target: SelectedTarget<'_>,
    publishes_all: bool,
    cache: &WorkloadCache,
) -> Endpoint {
    let node = target.node.map(|name| ObjectKey::new("", name));
    let zone = node.and_then(|key| cache.nodes.object(&key)?.label(ZONE_LABEL));
    Endpoint {
        addresses: vec![target.address.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(publishes_all || (target.is_serving && !target.is_terminating)),
            serving: Some(target.is_serving),
            terminating: Some(target.is_terminating),
        }),
        hostname: target.hostname,
        node_name: target.node.map(str::to_owned),
        target_ref: Some(target.reference),
        zone: zone.map(str::to_owned),
        ..Endpoint::default()
    }
}

pub(super) fn pod_target<'a>(
    pod: &'a CachedPod,
    service: &str,
    cache: &WorkloadCache,
) -> Option<SelectedTarget<'a>> {
    if pods::is_finished(pod) {
        return None;
    }
    let spec = pod.spec.as_ref()?;
    if pod
        .node_name
        .as_ref()
        .is_some_and(|node| is_at_lender(cache, node))
    {
        return None;
    }
    let is_in_domain = spec.subdomain.as_deref() == Some(service);
    let address = match &pod.status.as_ref()?.pod_ip {
        Some(address) => address.parse().ok()?,
        // A Pod on the host's network has no address if its agent advertises a host name.
        None => {
            pods::ready_since(pod)?;
            agent_address(agent(cache, pod.node_name.as_deref()?)?)?
        }
    };
    let (is_serving, is_terminating) = pod_state(pod);
    Some(SelectedTarget {
        reference: ObjectReference {
            api_version: None,
            ..pod.reference()
        },
        address,
        node: pod.node_name.as_deref(),
        hostname: if is_in_domain {
            pod.hostname.clone()
        } else {
            None
        },
        is_serving,
        is_terminating,
    })
}

/// Returns whether a Pod is serving, and whether it is terminating. A Pod that stops with its node
/// is not deleted, but leaves its Services in the same way.
pub(super) fn pod_state(pod: &CachedPod) -> (bool, bool) {
    let ready = pods::condition(pod, "Ready");
    if ready.is_some_and(|ready| ready.reason.as_deref() == Some(AGENT_STOPPED)) {
        let containers = pods::condition(pod, "ContainersReady");
        return (containers.is_some_and(|all| all.status == "True"), true);
    }
    (pods::ready_since(pod).is_some(), pod.is_terminating())
}

pub(super) fn task_target<'a>(
    task: &'a EndpointTask,
    cache: &WorkloadCache,
) -> Option<SelectedTarget<'a>> {
    let status = &task.status;
    let is_up = matches!(status.state, TaskState::Running | TaskState::Killing);
    let node = task.spec.agent.as_deref();
    let node =
        node.filter(|node| is_up && task.spec.pod.is_none() && !is_at_lender(cache, node))?;
    let address = match &status.address {
        Some(address) => address.parse().ok()?,
        None => agent_address(agent(cache, node)?)?,
    };
    Some(SelectedTarget {
        reference: task.reference(),
        address,
        node: Some(node),
        hostname: None,
        is_serving: status.ready != Some(false) && status.healthy != Some(false),
        is_terminating: task.is_terminating()
            || task.spec.killed
            || status.is_outdated
            || status.state == TaskState::Killing,
    })
}

/// The addresses of a borrowed agent belong to another network, and may mean other Pods in this one.
fn is_at_lender(cache: &WorkloadCache, node: &str) -> bool {
    agent(cache, node).is_some_and(|agent| is_borrowed(&agent.spec.taints))
}

fn agent<'a>(cache: &'a WorkloadCache, name: &str) -> Option<&'a Agent> {
    cache.agents.object(&ObjectKey::new("", name))
}

/// Returns the IPv4 address of an agent's host.
fn agent_address(agent: &Agent) -> Option<Ipv4Addr> {
    match advertised_ip(agent)? {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn advertised_ip(agent: &Agent) -> Option<IpAddr> {
    let status = agent.status.as_ref()?;
    match status.address.as_ref()?.parse::<SocketAddr>() {
        Ok(address) => Some(address.ip()),
        Err(_) => status.ip.as_ref()?.parse().ok(),
    }
}

/// Returns the address of an agent that is ready.
pub(super) fn ready_address(agent: &Agent) -> Option<IpAddr> {
    if agent.status.as_ref()?.phase != AgentPhase::Ready {
        return None;
    }
    advertised_ip(agent)
}

fn protocol(name: Option<&str>) -> &str {
    name.unwrap_or("TCP")
}

fn target_port(port: &ServicePort) -> IntOrString {
    let target = port.target_port.clone();
    target.unwrap_or(IntOrString::Int(port.port))
}

/// Whether a Service's port leads to this declared port.
fn is_target(declared: &ContainerPort, port: &ServicePort) -> bool {
    let is_same = match target_port(port) {
        IntOrString::Int(number) => declared.container_port == number,
        IntOrString::String(name) => declared.name == Some(name),
    };
    is_same && protocol(declared.protocol.as_deref()) == protocol(port.protocol.as_deref())
}

/// Returns the number of a Service's port on a Pod. On the host's network the allocator may have
/// chosen another number than the declared one, which only the Pod's Task shows.
pub(super) fn pod_port(pod: &CachedPod, port: &ServicePort, cache: &WorkloadCache) -> Option<i32> {
    let spec = pod.spec.as_ref()?;
    let init = spec.init_containers.iter().flatten();
    let sidecars = init.filter(|container| container.restart_policy.is_some());
    let containers = spec.containers.iter().chain(sidecars);
    let mut all = containers.flat_map(|container| container.ports.iter().flatten());
    let Some(declared) = all.find(|declared| is_target(declared, port)) else {
        return undeclared(port, |_| None);
    };
    if declared.name.is_none() || pod.annotation("stoa.dev/host-ports").is_none() {
        return Some(declared.container_port);
    }
    let mut assigned = cache.tasks.object(&pod.key())?.status.ports.iter();
    let assigned = assigned.find(|assigned| assigned.name == declared.name)?;
    Some(assigned.container_port)
}

/// Returns the number of a Service's port on a Task. Its status lists its own ports first.
fn task_port(task: &EndpointTask, port: &ServicePort) -> Option<i32> {
    let assigned = &task.status.ports;
    let index = task.spec.ports.iter().position(|own| is_target(own, port));
    let found = index.and_then(|index| assigned.get(index));
    match found.or_else(|| assigned.iter().find(|own| is_target(own, port))) {
        Some(found) => Some(found.container_port),
        None => undeclared(port, |name| task.discovery_port(name)),
    }
}

/// Returns the number of a target port that no container declares.
fn undeclared(port: &ServicePort, by_name: impl Fn(&str) -> Option<i32>) -> Option<i32> {
    match target_port(port) {
        IntOrString::Int(number) => Some(number),
        IntOrString::String(name) => by_name(&name),
    }
}
