//! The PeerSet that all policies share: the tenants, and the Pods that are in none.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Namespace;
use stoa_manifests::kinds::peer_set::{PeerGroup, PeerQuery, PeerSet, PeerSetSpec};
use stoa_manifests::kinds::tenant::{self, OUTSIDE_TENANTS, SHARED_PEER_SET};

use super::{address, is_active, to_text, with_address};
use crate::cache::{ObjectChange, WorkloadCache};
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// Knows when the shared PeerSet is needed, and when it is out of date.
#[derive(Debug, Default)]
pub(super) struct SharedPeers {
    /// The policies that use its addresses. Without any, it lists none.
    users: BTreeSet<ObjectKey>,
}

pub(super) fn key() -> ObjectKey {
    ObjectKey::new(SHARED_PEER_SET.0, SHARED_PEER_SET.1)
}

impl SharedPeers {
    /// Follows a change. Returns true if the PeerSet may be out of date.
    pub(super) fn observe(&mut self, change: &ObjectChange, cache: &WorkloadCache) -> bool {
        if let ObjectChange::NetworkPolicy(policy) = change {
            let spec = policy.new.as_ref().and_then(|new| new.spec.as_ref());
            let mut queries = spec.into_iter().flat_map(super::queries);
            let key = policy.latest().key();
            return if queries.any(|query| query.has_shared_peer()) {
                self.users.insert(key)
            } else {
                self.users.remove(&key)
            };
        }
        if let ObjectChange::Namespace(namespace) = change {
            let matters = !self.users.is_empty() || namespace.both().any(is_tenant);
            return matters && namespace.differs(is_tenant);
        }
        let ObjectChange::EndpointTask(task) = change else {
            return false;
        };
        if self.users.is_empty()
            || !task.both().any(is_listed)
            || !task.differs(|own| (is_listed(own), address(own)))
        {
            return false;
        }
        let namespace = ObjectKey::new("", task.latest().namespace());
        let namespace = cache.namespaces.object(&namespace);
        namespace.is_none_or(|namespace| !is_tenant(namespace))
    }

    pub(super) fn reconcile(&self, cache: &WorkloadCache) -> WritePlan {
        let namespaces = cache.namespaces.all();
        let (tenants, others): (Vec<_>, Vec<_>) =
            namespaces.partition(|namespace| is_tenant(namespace));
        let wanted = PeerSetSpec {
            groups: Vec::from_iter((!self.users.is_empty()).then(|| group(cache, &others))),
            tenants: Vec::from_iter(tenants.iter().map(|tenant| tenant.name().to_owned())),
            ..PeerSetSpec::default()
        };

        let key = key();
        let mut plan = WritePlan::default();
        match cache.peer_sets.object(&key) {
            None if wanted != PeerSetSpec::default() => {
                let mut set = PeerSet::new(&key.name, wanted);
                set.metadata.namespace = Some(key.namespace.into());
                plan.create(&set);
            }
            Some(stored) if stored.spec != wanted => plan.update(&PeerSet {
                metadata: stored.metadata.clone(),
                spec: wanted,
            }),
            None | Some(_) => {}
        }
        plan
    }
}

fn group(cache: &WorkloadCache, namespaces: &[&Namespace]) -> PeerGroup {
    let namespaces = namespaces.iter();
    let tasks = namespaces.flat_map(|namespace| cache.tasks.in_namespace(namespace.name()));
    let listed = with_address(tasks.filter(|task| is_listed(task)));
    let query = PeerQuery {
        peers: std::slice::from_ref(&*OUTSIDE_TENANTS),
        ports: Vec::new(),
    };
    PeerGroup {
        query: query.key(),
        addresses: to_text(listed.map(|(address, _)| address)),
        ..PeerGroup::default()
    }
}

fn is_tenant(namespace: &Namespace) -> bool {
    tenant::is_tenant(&namespace.metadata)
}

/// Agents admit the hosts without a list, so a Task on the host's network causes no write.
fn is_listed(task: &EndpointTask) -> bool {
    let network = task.spec.network.as_ref();
    is_active(task) && network.is_some_and(|network| network.mode == "Bridge")
}
