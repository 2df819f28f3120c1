//! Writes a PeerSet for each NetworkPolicy: the addresses that its selectors match, which agents may
//! not look up themselves. It also warns of selected Pods on which the policy has no effect.
//!
//! It reads Tasks, because a Pod's Task has the Pod's labels, address and ports.

mod ingress;
mod tenants;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_client::index::SelectorIndex;
use stoa_manifests::kinds::peer_set::{PeerGroup, PeerPort, PeerQuery, PeerSet, PeerSetSpec};
use stoa_manifests::kinds::submitter::{RUN_AS_ANNOTATION, RUN_AS_SUBMITTER};
use stoa_manifests::kinds::tenant;
use stoa_manifests::selector::is_empty;
use stoa_manifests::subnet::Ipv4Range;

use self::ingress::{IngressPeer, IngressSources};
use self::tenants::SharedPeers;
use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// Keeps the PeerSets current. Its indexes find the policies that a change affects. Those that apply
/// to the whole cluster have the empty namespace.
#[derive(Debug, Default)]
pub(crate) struct PeerSetController {
    /// The Tasks that each policy applies to.
    subjects: SelectorIndex<ObjectKey>,
    /// Its peers in its own namespace.
    local_peers: SelectorIndex<ObjectKey>,
    /// Its peers in any namespace, other than `whole_namespaces`.
    foreign_peers: SelectorIndex<ObjectKey>,
    /// The namespaces in which every Task is its peer.
    whole_namespaces: SelectorIndex<ObjectKey>,
    /// The namespaces in which it may have peers.
    namespaces: SelectorIndex<ObjectKey>,
    ingress: IngressSources,
    shared: SharedPeers,
}

impl PeerSetController {
    fn index(&mut self, key: &ObjectKey, spec: Option<&NetworkPolicySpec>) {
        let rules: Vec<PeerQuery<'_>> = spec.into_iter().flat_map(queries).collect();
        let mut local_peers = Vec::new();
        let mut foreign_peers = Vec::new();
        let mut whole_namespaces = Vec::new();
        let mut namespaces = Vec::new();
        let peers = rules.iter().flat_map(PeerQuery::own_peers);
        for peer in peers.filter(|peer| peer.ip_block.is_none()) {
            let pods = pod_selector(peer);
            match &peer.namespace_selector {
                None => local_peers.push(pods),
                Some(selector) if is_empty(&pods) => whole_namespaces.push(selector.clone()),
                Some(_) => foreign_peers.push(pods),
            }
            namespaces.extend(peer.namespace_selector.clone());
        }
        if rules.iter().any(names_ports_of_any_pod) {
            foreign_peers.push(LabelSelector::default());
        }
        let subjects = spec.map(|spec| spec.pod_selector.clone().unwrap_or_default());
        self.subjects.set(key, &key.namespace, subjects);
        self.local_peers.set(key, &key.namespace, local_peers);
        self.foreign_peers.set(key, "", foreign_peers);
        self.whole_namespaces.set(key, "", whole_namespaces);
        self.namespaces.set(key, "", namespaces);
    }

    /// Queues the policies whose PeerSet counts this version of a Task.
    fn queue_selecting(
        &self,
        task: &EndpointTask,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if is_unprotected(task) {
            queue.extend(self.subjects.selecting(task.namespace(), task.labels()));
        }
        if !is_active(task) || address(task).is_none() {
            return;
        }
        queue.extend(self.local_peers.selecting(task.namespace(), task.labels()));
        queue.extend(self.foreign_peers.selecting("", task.labels()));
        let key = ObjectKey::new("", task.namespace());
        if let Some(namespace) = cache.namespaces.object(&key) {
            queue.extend(self.whole_namespaces.selecting("", namespace.labels()));
        }
    }
}

impl WorkloadController for PeerSetController {
    fn name(&self) -> &'static str {
        "network-policy-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if self.shared.observe(change, cache) {
            queue.push(tenants::key());
        }
        let is_about_ingress = self.ingress.observe(change)
            || matches!(change, ObjectChange::Namespace(namespace)
                if namespace.differs(ApiObject::labels)
                    && IngressPeer::new(&self.ingress, cache).is_in_namespace(namespace.latest().name()));
        if is_about_ingress {
            queue.extend(cache.network_policies.all().map(ApiObject::key));
        } else if let ObjectChange::NetworkPolicy(policy) = change {
            let key = policy.latest().key();
            let spec = policy.new.as_ref().and_then(|new| new.spec.as_ref());
            self.index(&key, spec);
            queue.push(key);
        } else if let ObjectChange::PeerSet(set) = change {
            queue.push(set.latest().key());
        } else if let ObjectChange::Namespace(namespace) = change
            && namespace.differs(ApiObject::labels)
        {
            for version in namespace.both() {
                queue.extend(self.namespaces.selecting("", version.labels()));
            }
        } else if let ObjectChange::EndpointTask(task) = change
            && task.both().any(is_active)
            && task.differs(|own| {
                (
                    is_active(own),
                    is_unprotected(own),
                    own.labels(),
                    address(own),
                    &own.status.ports,
                )
            })
        {
            for version in task.both() {
                self.queue_selecting(version, cache, queue);
            }
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let cache = context.cache;
        if *key == tenants::key() {
            return self.shared.reconcile(cache);
        }
        let mut plan = WritePlan::default();
        let policy = cache.network_policies.object(key);
        // The garbage collector deletes the PeerSet of a deleted policy.
        let Some((policy, spec)) = policy.and_then(|own| Some((own, own.spec.as_ref()?))) else {
            return plan;
        };
        if let Some(failure) = context.failure {
            let text = format!("cannot publish the policy's peers: {}", failure.message);
            plan.warn(policy, "FailedToUpdatePeers", text);
            return plan;
        }
        let unprotected = unprotected(cache, policy, spec);
        let ingress = IngressPeer::new(&self.ingress, cache);
        let wanted = PeerSetSpec {
            groups: groups(cache, &ingress, &key.namespace, spec),
            applies_to_own_ingress: ingress.has_explicit_identity,
            unprotected: u32::try_from(unprotected.len()).unwrap_or(u32::MAX),
            tenants: Vec::new(),
        };
        let stored = cache.peer_sets.object(key);
        let reported = stored.map_or(0, |set| set.spec.unprotected);
        if wanted.unprotected > reported
            && let Some(first) = unprotected.first()
        {
            let text = format!(
                "the policy has no effect on {} of the Pods and Tasks that it selects, such as {first}: \
                 they use the host's network or a CNI network",
                wanted.unprotected
            );
            plan.warn(policy, "NotEnforced", text);
        }
        let mut set = PeerSet::new(&key.name, wanted);
        if let Some(stored) = stored {
            set.metadata.clone_from(&stored.metadata);
        }
        set.metadata.namespace = Some(key.namespace.to_string());
        set.metadata.owner_references = Some(vec![policy.as_controller()]);
        match stored {
            None if !policy.is_terminating() => plan.create(&set),
            Some(stored) if *stored != set => plan.update(&set),
            None | Some(_) => {}
        }
        plan
    }
}

/// Whether the Task's processes may be running.
fn is_active(task: &EndpointTask) -> bool {
    task.spec.agent.is_some() && !task.status.state.is_terminal()
}

/// Whether the Task may be running, and its traffic does not pass through an agent's bridge.
fn is_unprotected(task: &EndpointTask) -> bool {
    let mode = task.spec.network.as_ref().map(|own| own.mode.as_str());
    is_active(task) && !matches!(mode, Some("Bridge" | "None"))
}

fn address(task: &EndpointTask) -> Option<Ipv4Addr> {
    task.status.address.as_ref()?.parse().ok()
}

fn queries(spec: &NetworkPolicySpec) -> impl Iterator<Item = PeerQuery<'_>> {
    let ingress = spec.ingress.iter().flatten().map(PeerQuery::ingress);
    ingress.chain(spec.egress.iter().flatten().map(PeerQuery::egress))
}

/// Whether the query's port names apply to Pods that no selector matches.
fn names_ports_of_any_pod(query: &PeerQuery<'_>) -> bool {
    let has_block = query.peers.iter().any(|peer| peer.ip_block.is_some());
    !query.ports.is_empty() && (query.peers.is_empty() || has_block)
}

fn pod_selector(peer: &NetworkPolicyPeer) -> LabelSelector {
    let selector = peer.pod_selector.as_ref();
    selector.cloned().unwrap_or_default()
}

/// Returns the names of the selected Tasks on which the policy has no effect.
fn unprotected<'a>(
    cache: &'a WorkloadCache,
    policy: &NetworkPolicy,
    spec: &NetworkPolicySpec,
) -> Vec<&'a str> {
    // The administrator has asked for jobs on the host's network. Each would cause a write and an Event.
    let namespace = ObjectKey::new("", policy.namespace());
    let namespace = cache.namespaces.object(&namespace);
    let run_as = namespace.and_then(|namespace| namespace.annotation(RUN_AS_ANNOTATION));
    if policy.name() == tenant::POLICY_NAME && run_as == Some(RUN_AS_SUBMITTER) {
        return Vec::new();
    }

    let selector = spec.pod_selector.clone().unwrap_or_default();
    let tasks = cache.tasks.selected(policy.namespace(), &selector);
    let tasks = tasks.into_iter().filter(|task| is_unprotected(task));
    tasks.map(ApiObject::name).collect()
}

fn groups(
    cache: &WorkloadCache,
    ingress: &IngressPeer<'_>,
    namespace: &str,
    spec: &NetworkPolicySpec,
) -> Vec<PeerGroup> {
    let distinct: BTreeMap<_, _> = queries(spec).map(|query| (query.key(), query)).collect();
    let groups = distinct.into_iter().map(|(key, query)| {
        let mut tasks: Vec<_> = query
            .own_peers()
            .flat_map(|peer| selected(cache, namespace, peer))
            .collect();
        let addresses = to_text(tasks.iter().map(|(address, _)| *address));
        if names_ports_of_any_pod(&query) {
            let blocks = query.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
            let blocks: Vec<_> = blocks.flat_map(Ipv4Range::of_ip_block).collect();
            tasks.extend(with_address(cache.tasks.all()).filter(|(address, _)| {
                query.peers.is_empty() || blocks.iter().any(|range| range.contains(*address))
            }));
        }
        let selects_ingress = query
            .peers
            .iter()
            .any(|peer| query.is_shared(peer) || ingress.is_selected_by(peer, namespace));
        let ingress_addresses = if selects_ingress {
            to_text(ingress.addresses())
        } else {
            Vec::new()
        };
        PeerGroup {
            query: key,
            addresses,
            ingress_addresses,
            admits_ingress: selects_ingress
                || query.peers.iter().any(|peer| ingress.is_in_block_of(peer)),
            ports: named_ports(&query, &tasks),
        }
    });
    let has_content = |group: &PeerGroup| {
        !group.addresses.is_empty() || !group.ports.is_empty() || group.admits_ingress
    };
    groups.filter(has_content).collect()
}

fn selected<'a>(
    cache: &'a WorkloadCache,
    namespace: &str,
    peer: &NetworkPolicyPeer,
) -> Vec<(Ipv4Addr, &'a EndpointTask)> {
    let namespaces = match peer.namespace_selector.as_ref() {
        _ if peer.ip_block.is_some() => Vec::new(),
        None => vec![namespace],
        Some(selector) => {
            let matching = cache.namespaces.selected("", selector);
            matching.into_iter().map(ApiObject::name).collect()
        }
    };
    let selector = pod_selector(peer);
    let namespaces = namespaces.into_iter();
    with_address(namespaces.flat_map(|name| cache.tasks.selected(name, &selector))).collect()
}

/// Leaves out finished Tasks, because their addresses may belong to others by now.
fn with_address<'a>(
    tasks: impl Iterator<Item = &'a EndpointTask>,
) -> impl Iterator<Item = (Ipv4Addr, &'a EndpointTask)> {
    let active = tasks.filter(|task| is_active(task));
    active.filter_map(|task| Some((address(task)?, task)))
}

fn named_ports(query: &PeerQuery<'_>, tasks: &[(Ipv4Addr, &EndpointTask)]) -> Vec<PeerPort> {
    let mut servers: BTreeMap<(&str, i32), BTreeSet<Ipv4Addr>> = BTreeMap::new();
    for (address, task) in tasks {
        for port in &task.status.ports {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let name = port.name.as_deref().unwrap_or_default();
            if query.ports.contains(&(protocol, name)) {
                let number = (protocol, port.container_port);
                servers.entry(number).or_default().insert(*address);
            }
        }
    }
    let servers = servers.into_iter();
    let ports = servers.map(|((protocol, port), addresses)| PeerPort {
        protocol: protocol.to_owned(),
        port,
        addresses: to_text(addresses.into_iter()),
    });
    ports.collect()
}

fn to_text(addresses: impl Iterator<Item = Ipv4Addr>) -> Vec<String> {
    let ranges = Ipv4Range::merge(addresses.map(Ipv4Range::from));
    ranges.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests;
