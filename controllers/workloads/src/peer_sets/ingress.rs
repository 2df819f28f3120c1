//! `IngressPeer`: the built-in Ingress as a peer of NetworkPolicies.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use stoa_manifests::kinds::Agent;
use stoa_manifests::kinds::ingress_parameters::{IngressIdentity, parameters_name};
use stoa_manifests::selector::matches_labels;
use stoa_manifests::subnet::{Ipv4Range, Subnet};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::object::{ApiObject, ObjectKey};

/// Where the Ingress connects from.
#[derive(Debug, Default)]
pub(super) struct IngressSources {
    by_agent: BTreeMap<String, Ipv4Addr>,
}

/// The Ingress at one moment.
pub(super) struct IngressPeer<'a> {
    /// All classes connect from the same addresses, so a policy that admits one identity admits all.
    identities: Vec<IngressIdentity>,
    /// Whether an administrator, or the first start of the cluster, has chosen them.
    pub(super) has_explicit_identity: bool,
    sources: &'a IngressSources,
    cache: &'a WorkloadCache,
}

impl IngressSources {
    /// Follows a change. Returns true if any policy may now judge the Ingress otherwise.
    pub(super) fn observe(&mut self, change: &ObjectChange) -> bool {
        if let ObjectChange::Agent(agent) = change {
            let name = agent.latest().name();
            let new = agent.new.as_deref().and_then(source_address);
            let old = match new {
                Some(address) => self.by_agent.insert(name.to_owned(), address),
                None => self.by_agent.remove(name),
            };
            return old != new;
        }
        if let ObjectChange::IngressParameters(parameters) = change {
            return parameters.differs(|it| &it.spec.identity);
        }
        matches!(change, ObjectChange::IngressClass(class) if class.differs(|it| &it.spec))
    }
}

/// An agent's own connections to the Pods of other hosts come from the first address of its block.
fn source_address(agent: &Agent) -> Option<Ipv4Addr> {
    let status = agent.status.as_ref()?;
    status
        .abilities
        .as_ref()?
        .iter()
        .find(|name| *name == "Ingress")?;
    Some(status.pod_cidr.as_ref()?.parse::<Subnet>().ok()?.gateway())
}

impl<'a> IngressPeer<'a> {
    pub(super) fn new(sources: &'a IngressSources, cache: &'a WorkloadCache) -> Self {
        let names = cache.ingress_classes.all().filter_map(parameters_name);
        let used =
            names.filter_map(|name| cache.ingress_parameters.object(&ObjectKey::new("", name)));
        let mut identities =
            Vec::from_iter(used.filter_map(|parameters| parameters.spec.identity.clone()));
        let has_explicit_identity = !identities.is_empty();
        if !has_explicit_identity {
            identities.push(IngressIdentity::default());
        }
        Self {
            identities,
            has_explicit_identity,
            sources,
            cache,
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.sources.by_agent.values().copied()
    }

    pub(super) fn is_in_namespace(&self, namespace: &str) -> bool {
        self.identities
            .iter()
            .any(|identity| identity.namespace == namespace)
    }

    /// Whether the selectors of a peer match it. `namespace` is that of the policy.
    pub(super) fn is_selected_by(&self, peer: &NetworkPolicyPeer, namespace: &str) -> bool {
        let matches = |identity: &IngressIdentity| {
            let is_in_namespace = match &peer.namespace_selector {
                None => identity.namespace == namespace,
                Some(selector) => {
                    matches_labels(selector, &self.namespace_labels(&identity.namespace))
                }
            };
            let mut of_pods = peer.pod_selector.iter();
            is_in_namespace && of_pods.all(|selector| matches_labels(selector, &identity.labels))
        };
        peer.ip_block.is_none() && self.identities.iter().any(matches)
    }

    /// Whether a peer's `ipBlock` has the address of any agent's Ingress.
    pub(super) fn is_in_block_of(&self, peer: &NetworkPolicyPeer) -> bool {
        let mut ranges = peer.ip_block.iter().flat_map(Ipv4Range::of_ip_block);
        ranges.any(|range| self.addresses().any(|address| range.contains(address)))
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        match self.cache.namespaces.object(&ObjectKey::new("", name)) {
            Some(namespace) => namespace.labels().clone(),
            None => [("kubernetes.io/metadata.name".to_owned(), name.to_owned())].into(),
        }
    }
}
