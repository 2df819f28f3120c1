//! Writes a PeerSet for each NetworkPolicy: the addresses that its selectors match, which agents may
//! not look up themselves. It also warns of selected Pods on which the policy has no effect.
//!
//! It reads Tasks, because a Pod's Task has the Pod's labels, address and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use manifests::kinds::peer_set::{PeerGroup, PeerPort, PeerQuery, PeerSet, PeerSetSpec};
use manifests::selector::matches_labels;
use manifests::subnet::Ipv4Range;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, NamespacedName};
use crate::plan::WritePlan;

/// Keeps the PeerSets current.
#[derive(Debug, Default)]
pub(crate) struct PeerSetController {
    /// The policies that can select Tasks of other namespaces, with the selectors of those Tasks.
    across_namespaces: BTreeMap<NamespacedName, Vec<LabelSelector>>,
}

impl WorkloadController for PeerSetController {
    fn name(&self) -> &'static str {
        "network-policy-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        if let ObjectChange::NetworkPolicy(policy) = change {
            let key = policy.latest().key();
            let spec = policy.new.as_ref().and_then(|new| new.spec.as_ref());
            match spec.map(foreign_selectors).filter(|all| !all.is_empty()) {
                Some(selectors) => self.across_namespaces.insert(key.clone(), selectors),
                None => self.across_namespaces.remove(&key),
            };
            queue.push(key);
        } else if let ObjectChange::PeerSet(set) = change {
            queue.push(set.latest().key());
        } else if let ObjectChange::Namespace(namespace) = change
            && namespace.differs(ApiObject::labels)
        {
            queue.extend(self.across_namespaces.keys().cloned());
        } else if let ObjectChange::EndpointTask(task) = change
            && task.both().any(is_active)
            && task.differs(|own| {
                (
                    is_active(own),
                    own.labels(),
                    address(own),
                    &own.status.ports,
                )
            })
        {
            let own = cache
                .network_policies
                .in_namespace(task.latest().namespace());
            queue.extend(own.map(ApiObject::key));
            let selects = |selector: &LabelSelector| {
                let mut addressed = task.both().filter(|own| address(own).is_some());
                addressed.any(|own| matches_labels(selector, own.labels()))
            };
            let others = self.across_namespaces.iter();
            let others = others.filter(|(_, selectors)| selectors.iter().any(selects));
            queue.extend(others.map(|(key, _)| key.clone()));
        }
    }

    fn reconcile(&mut self, key: &NamespacedName, context: &SyncContext<'_>) -> WritePlan {
        let (cache, mut plan) = (context.cache, WritePlan::default());
        let policy = cache.network_policies.get(key);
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
        let wanted = PeerSetSpec {
            groups: groups(cache, &key.namespace, spec),
            unprotected: u32::try_from(unprotected.len()).unwrap_or(u32::MAX),
        };
        let stored = cache.peer_sets.get(key);
        let reported = stored.map_or(0, |set| set.spec.unprotected);
        if let Some(first) = unprotected
            .first()
            .filter(|_| wanted.unprotected > reported)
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
        set.metadata.namespace = Some(key.namespace.clone());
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

fn foreign_selectors(spec: &NetworkPolicySpec) -> Vec<LabelSelector> {
    let mut selectors = Vec::new();
    for query in queries(spec) {
        let peers = query.peers.iter();
        let foreign = peers.filter(|peer| peer.namespace_selector.is_some());
        selectors.extend(foreign.map(pod_selector));
        selectors.extend(names_ports_of_any_pod(&query).then(LabelSelector::default));
    }
    selectors
}

/// Returns the names of the selected Tasks whose traffic does not pass through an agent's bridge.
fn unprotected<'a>(
    cache: &'a WorkloadCache,
    policy: &NetworkPolicy,
    spec: &NetworkPolicySpec,
) -> Vec<&'a str> {
    let selector = spec.pod_selector.clone().unwrap_or_default();
    let tasks = cache.tasks.in_namespace(policy.namespace()).filter(|task| {
        let mode = task.spec.network.as_ref().map(|own| own.mode.as_str());
        is_active(task)
            && !matches!(mode, Some("Bridge" | "None"))
            && matches_labels(&selector, task.labels())
    });
    tasks.map(ApiObject::name).collect()
}

fn groups(cache: &WorkloadCache, namespace: &str, spec: &NetworkPolicySpec) -> Vec<PeerGroup> {
    let distinct: BTreeMap<_, _> = queries(spec).map(|query| (query.key(), query)).collect();
    let groups = distinct.into_iter().map(|(key, query)| {
        let peers = query.peers.iter();
        let mut tasks: Vec<_> = peers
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
        PeerGroup {
            query: key,
            addresses,
            ports: named_ports(&query, &tasks),
        }
    });
    let has_content = |group: &PeerGroup| !group.addresses.is_empty() || !group.ports.is_empty();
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
            let all = cache.namespaces.all();
            let matching = all.filter(|one| matches_labels(selector, one.labels()));
            matching.map(ApiObject::name).collect()
        }
    };
    let selector = pod_selector(peer);
    let labels = peer.pod_selector.as_ref();
    let labels = labels.and_then(|own| own.match_labels.as_ref());
    let labels = labels.filter(|all| !all.is_empty());
    let candidates = namespaces.into_iter().flat_map(|name| match labels {
        Some(labels) => cache.tasks.with_labels(name, labels),
        None => cache.tasks.in_namespace(name).collect(),
    });
    with_address(candidates.filter(|task| matches_labels(&selector, task.labels()))).collect()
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
