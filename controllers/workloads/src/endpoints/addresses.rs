//! Writes the agents' addresses into the status of LoadBalancer Services and of Ingresses, and leaves
//! both to another controller that takes them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service, ServicePort};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;
use stoa_manifests::kinds::Agent;
use stoa_manifests::wire::{
    CLASS_ALIAS_ANNOTATION, SharedName, class_alias, ingress_class, is_builtin_ingress,
};

use super::selected::ready_address;
use super::slices::SERVICE_LABEL;
use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// Most addresses in one status. The lowest are listed, so that most changes of agents change none.
const ADDRESSES_MAX: usize = 32;

/// The error of a port that the host holds. Kubernetes wants a domain in those that it does not define.
const PORT_IN_USE: &str = "stoa.dev/PortInUse";

/// The addresses of some of the agents, each with the agent's name.
#[derive(Debug, Default)]
struct AgentAddresses(BTreeSet<(IpAddr, String)>);

impl AgentAddresses {
    /// Follows the change of an agent. Returns true if that has changed the listed addresses.
    fn observe(&mut self, change: &ObjectChange, address: fn(&Agent) -> Option<IpAddr>) -> bool {
        let ObjectChange::Agent(agent) = change else {
            return false;
        };
        let before = self.lowest(|_agent| true);
        let entry = |agent: &Agent| Some((address(agent)?, agent.name().to_owned()));
        if let Some(old) = agent.old.as_deref().and_then(entry) {
            self.0.remove(&old);
        }
        self.0.extend(agent.new.as_deref().and_then(entry));
        before != self.lowest(|_agent| true)
    }

    fn agents_at(&self, address: IpAddr) -> Vec<&str> {
        let from = self.0.range((address, String::new())..);
        let at = from.take_while(|(found, _)| *found == address);
        at.map(|(_, agent)| agent.as_str()).collect()
    }

    fn listed(&self) -> Vec<String> {
        self.listed_of(|_agent| true)
    }

    fn listed_of(&self, serves: impl Fn(&str) -> bool) -> Vec<String> {
        self.lowest(serves).iter().map(IpAddr::to_string).collect()
    }

    fn lowest(&self, serves: impl Fn(&str) -> bool) -> Vec<IpAddr> {
        let lowest = self
            .0
            .iter()
            .filter(|(_, agent)| serves(agent))
            .take(ADDRESSES_MAX);
        let mut listed: Vec<_> = lowest.map(|(address, _)| *address).collect();
        listed.dedup();
        listed
    }
}

/// Builds an entry of `status.loadBalancer.ingress` with only the fields that these controllers write.
fn status_entry(ip: Option<&String>, ports: Option<Vec<PortStatus>>) -> LoadBalancerIngress {
    LoadBalancerIngress {
        ip: ip.cloned(),
        ports,
        ..LoadBalancerIngress::default()
    }
}

/// Plans a patch of `status.loadBalancer`, unless it has these entries or those of another controller.
fn publish(
    object: &impl ApiObject,
    stored: impl Iterator<Item = LoadBalancerIngress>,
    wanted: &[LoadBalancerIngress],
) -> WritePlan {
    let mut plan = WritePlan::default();
    let stored: Vec<_> = stored.collect();
    // The cache keeps only the managers of this field, and the built-in controllers are never recorded.
    let is_foreign = !stored.is_empty() && object.meta().managed_fields.is_some();
    if !is_foreign && stored != wanted {
        let entries = (!wanted.is_empty()).then_some(wanted);
        plan.patch_status(object, &json!({ "loadBalancer": { "ingress": entries } }));
    }
    plan
}

/// Reconciles the status of the LoadBalancer Services that name no class, and reports the ports that
/// a Service waits for.
#[derive(Debug, Default)]
pub(crate) struct LoadBalancerController {
    agents: AgentAddresses,
    balancers: BTreeSet<ObjectKey>,
}

fn awaited_ports(service: &Service) -> Vec<SharedName> {
    SharedName::awaited_by(&service.metadata)
}

fn is_builtin_balancer(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none()
    })
}

fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

fn ingress_listeners(agent: &Agent) -> Vec<SocketAddr> {
    let all = agent
        .status
        .iter()
        .flat_map(|status| &status.ingress_listeners);
    all.filter_map(|text| text.parse().ok()).collect()
}

/// Returns the address at which an agent serves load balancers, which have only IPv4.
fn balancer_address(agent: &Agent) -> Option<IpAddr> {
    ready_address(agent).filter(IpAddr::is_ipv4)
}

/// Returns the ports that the agent's Ingress or another program holds at that address, as `80/TCP`.
fn held_ports(agent: &Agent) -> Vec<String> {
    let mut listeners = ingress_listeners(agent);
    listeners.retain(|own| own.ip().is_unspecified() || Some(own.ip()) == ready_address(agent));
    let of_ingress = listeners.iter().map(|own| format!("{}/TCP", own.port()));
    let of_others = agent.status.iter().flat_map(|status| &status.ports_in_use);
    of_ingress.chain(of_others.cloned()).collect()
}

fn service_ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    let spec = service.spec.iter();
    spec.flat_map(|spec| spec.ports.iter().flatten())
}

fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn holds_port(cache: &WorkloadCache, agent: &str, port: &ServicePort) -> bool {
    let agent = cache.agents.object(&ObjectKey::new("", agent));
    let held = agent.map(held_ports).unwrap_or_default();
    !held.is_empty() && held.contains(&format!("{}/{}", port.port, protocol(port)))
}

/// Whether the agent can serve no port of the Service. An agent serves only the listed addresses, so
/// omitting one for a single port would close the others. That port gets an error instead.
fn holds_all_ports(cache: &WorkloadCache, agent: &str, service: &Service) -> bool {
    let mut ports = service_ports(service).peekable();
    ports.peek().is_some() && ports.all(|port| holds_port(cache, agent, port))
}

fn requested_address(service: &Service) -> Option<&str> {
    let address = service.spec.as_ref()?.load_balancer_ip.as_deref();
    address.filter(|text| !text.is_empty())
}

impl WorkloadController for LoadBalancerController {
    fn name(&self) -> &'static str {
        "service-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        let is_relisted = self.agents.observe(change, balancer_address);
        if let ObjectChange::Agent(agent) = change
            && (is_relisted || agent.differs(ready_address) || agent.differs(held_ports))
        {
            let balancers = self
                .balancers
                .iter()
                .filter_map(|key| cache.services.object(key));
            queue.extend(balancers.map(|service| service.key()));
        } else if let ObjectChange::EndpointSlice(slice) = change {
            let slice = slice.latest();
            let service = slice
                .label(SERVICE_LABEL)
                .and_then(|name| cache.services.object(&slice.key().sibling(name)));
            queue.extend(
                service
                    .filter(|it| is_local(it) && is_builtin_balancer(it))
                    .map(ApiObject::key),
            );
        } else if let ObjectChange::Service(service) = change
            // Another controller may remove the addresses, and the two must not fight.
            && (service.differs(|service| &service.spec) || service.differs(awaited_ports))
        {
            let key = service.latest().key();
            if service.new.as_deref().is_some_and(is_builtin_balancer) {
                self.balancers.insert(key.clone())
            } else {
                self.balancers.remove(&key)
            };
            queue.push(key);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(service) = context.cache.services.object(key) else {
            return WritePlan::default();
        };
        let mut plan = if is_builtin_balancer(service) {
            self.plan_status(service, context.cache)
        } else {
            WritePlan::default()
        };
        for port in awaited_ports(service) {
            plan.warn(service, "PortTaken", port.conflict_message());
        }
        plan
    }
}

impl LoadBalancerController {
    /// Returns the addresses of the agents that lead a client from another host to an endpoint.
    fn serving_addresses(&self, service: &Service, cache: &WorkloadCache) -> Vec<String> {
        let mut nodes: BTreeSet<&str> = BTreeSet::new();
        if is_local(service) {
            let slices = cache.endpoint_slices.with_label(
                service.namespace(),
                SERVICE_LABEL,
                service.name(),
            );
            let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
            let ready = endpoints.filter(|endpoint| {
                endpoint
                    .conditions
                    .as_ref()
                    .is_none_or(|conditions| conditions.ready != Some(false))
            });
            nodes.extend(ready.filter_map(|endpoint| endpoint.node_name.as_deref()));
        }

        self.agents.listed_of(|name| {
            // Without any endpoint, an address still shows clients and DNS records where to wait.
            (nodes.is_empty() || nodes.contains(name)) && !holds_all_ports(cache, name, service)
        })
    }

    /// Returns the status of every port at a listed address, or `None` if all of them work.
    fn port_statuses(
        &self,
        service: &Service,
        cache: &WorkloadCache,
        address: &str,
    ) -> Option<Vec<PortStatus>> {
        // Of several agents on one host, one may have the port for this Service.
        let agents = self.agents.agents_at(address.parse().ok()?);
        let statuses: Vec<_> = service_ports(service)
            .map(|port| {
                let is_held = agents.iter().all(|agent| holds_port(cache, agent, port));
                PortStatus {
                    port: port.port,
                    protocol: protocol(port).to_owned(),
                    error: is_held.then(|| PORT_IN_USE.to_owned()),
                }
            })
            .collect();
        let has_error = statuses.iter().any(|status| status.error.is_some());
        has_error.then_some(statuses)
    }

    fn plan_status(&self, service: &Service, cache: &WorkloadCache) -> WritePlan {
        let mut awaited = awaited_ports(service).into_iter();
        let is_waiting = awaited.any(|port| matches!(port, SharedName::LoadBalancer(_)));
        let requested = requested_address(service);
        let address = requested.and_then(|text| text.parse().ok());
        let owners = address.map_or_else(Vec::new, |ip| self.agents.agents_at(ip));
        let missing = if owners.is_empty() { requested } else { None };
        let is_held = |agent: &&str| holds_all_ports(cache, agent, service);
        let addresses = match requested {
            _ if is_waiting || missing.is_some() => Vec::new(),
            Some(_) if owners.iter().all(is_held) => Vec::new(),
            Some(address) => vec![address.to_owned()],
            None => self.serving_addresses(service, cache),
        };
        let wanted: Vec<_> = addresses
            .iter()
            .map(|ip| status_entry(Some(ip), self.port_statuses(service, cache, ip)))
            .collect();

        let status = service.status.as_ref();
        let stored = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let mut plan = publish(
            service,
            stored
                .into_iter()
                .flatten()
                .map(|it| status_entry(it.ip.as_ref(), it.ports.clone())),
            &wanted,
        );
        if let Some(address) = missing {
            let text = format!(
                "no Ready agent has the loadBalancerIP {address}; remove the field, or use externalIPs for an address that is routed to the agents"
            );
            plan.warn(service, "AddressUnavailable", text);
        } else if wanted.is_empty() && !is_waiting && !self.agents.0.is_empty() {
            let text = "the agents' own Ingress or other programs of their hosts have all its ports; choose others, stop those programs, or start the agents without --ingress-http and --ingress-https";
            plan.warn(service, "AddressUnavailable", text.to_owned());
        }
        plan
    }
}

/// Reconciles the status of the Ingresses that the agents serve.
#[derive(Debug, Default)]
pub(crate) struct IngressStatusController {
    agents: AgentAddresses,
}

/// Returns the address at which clients reach an agent's Ingress.
fn ingress_address(agent: &Agent) -> Option<IpAddr> {
    let own = ready_address(agent)?;
    let listeners = ingress_listeners(agent);
    let address = |listener: &SocketAddr| match listener.ip() {
        // A listener on `[::]` also takes IPv4, but not the other way round.
        ip if ip.is_unspecified() => (own.is_ipv4() || ip.is_ipv6()).then_some(own),
        ip => (own.is_loopback() || !ip.is_loopback()).then_some(ip),
    };
    listeners
        .iter()
        .filter_map(address)
        .min_by_key(IpAddr::is_ipv6)
}

/// Returns the newest default class of another controller, if the Ingress has no class.
fn adopting_class<'a>(ingress: &Ingress, cache: &'a WorkloadCache) -> Option<&'a str> {
    let has_class = ingress_class(ingress).is_some();
    let defaults = cache.ingress_classes.all().filter(|class| {
        !has_class
            && class.name() != "stoa"
            && class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true")
    });
    defaults
        .max_by_key(|class| class.created())
        .map(ApiObject::name)
}

/// Returns the patch that an Ingress needs because the classes have changed since it was written.
fn class_patch(ingress: &Ingress, cache: &WorkloadCache) -> Option<serde_json::Value> {
    if let Some(class) = adopting_class(ingress, cache) {
        return Some(json!({ "spec": { "ingressClassName": class } }));
    }
    let class = cache
        .ingress_classes
        .object(&ObjectKey::new("", ingress_class(ingress)?));
    let alias = class_alias(class);
    (alias != ingress.annotation(CLASS_ALIAS_ANNOTATION))
        .then(|| json!({ "metadata": { "annotations": { CLASS_ALIAS_ANNOTATION: alias } } }))
}

impl WorkloadController for IngressStatusController {
    fn name(&self) -> &'static str {
        "ingress-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if self.agents.observe(change, ingress_address)
            || matches!(change, ObjectChange::IngressClass(class) if class.differs(|it| (&it.spec, &it.metadata.annotations)))
        {
            queue.extend(cache.ingresses.all().map(ApiObject::key));
        } else if let ObjectChange::Ingress(ingress) = change
            && ingress.new.as_deref().is_some_and(|new| {
                ingress.differs(is_builtin_ingress) || class_patch(new, cache).is_some()
            })
        {
            queue.push(ingress.latest().key());
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(ingress) = context.cache.ingresses.object(key) else {
            return WritePlan::default();
        };
        let mut plan = WritePlan::default();
        if context.failure.is_none()
            && let Some(patch) = class_patch(ingress, context.cache)
        {
            plan.patch(ingress, patch);
            return plan;
        }
        let status = ingress
            .status
            .as_ref()
            .and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let stored = || status.into_iter().flatten().map(|it| it.ip.as_ref());
        let stored_entries = stored().map(|ip| status_entry(ip, None));
        let listed = self.agents.listed();
        // While no agent is ready, the last addresses stay, and with them the DNS records that follow them.
        if is_builtin_ingress(ingress) && !listed.is_empty() {
            let wanted: Vec<_> = listed
                .iter()
                .map(|ip| status_entry(Some(ip), None))
                .collect();
            plan = publish(ingress, stored_entries, &wanted);
        } else if stored().all(|ip| ip.is_some_and(|ip| listed.contains(ip))) {
            // It has gone to another class.
            plan = publish(ingress, stored_entries, &[]);
        }
        plan
    }
}
