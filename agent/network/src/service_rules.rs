//! The nftables table of Services, and the transactions that keep it equal to the routing table.
//!
//! A frontend is an address or node port at which one kind of client reaches a Service port
//! (`frontend.rs`). Most frontends are only elements of maps (`objects.rs`), which a fixed set of
//! chains looks up (`hooks.rs`). Both a packet's lookup and an endpoint's change therefore take the
//! same time whatever the number of Services.
//!
//! ```text
//! map internal-addresses           { 10.96.0.7 . tcp . 80 : goto internal-addresses-2 }
//! map internal-addresses-endpoints { 10.96.0.7 . tcp . 80 . 0 : 10.192.0.2 . 8080,
//!                                    10.96.0.7 . tcp . 80 . 1 : 10.192.8.5 . 8080 }
//! chain internal-addresses-2 {
//!   jump mark-source
//!   dnat to ip daddr . meta l4proto . th dport . numgen random mod 2 map @internal-addresses-endpoints }
//! ```

mod frontend;
mod hooks;
mod objects;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::SocketAddrV4;
use std::sync::Arc;

pub use frontend::ServiceHost;
pub(crate) use frontend::ServiceHostPort;
use frontend::{Frontend, FrontendKey, TrafficOrigin, frontends, is_api, is_dns};
pub(crate) use hooks::{DNAT_PRIORITY, OUTPUT_CHAIN};
use objects::NftObjectCounts;
use stoa_services::{ServicePortId, ServicePortRoute, ServiceProtocol};

use super::nftables::batch::NftBatch;

/// SSH's port is never redirected, not even while its server restarts.
const SSH_PORT: u16 = 22;

/// The wanted and the installed rules of one agent's table.
#[derive(Debug)]
pub(crate) struct ServiceRules {
    table: String,
    host: ServiceHost,
    bridges: Vec<u32>,
    routes: BTreeMap<ServicePortId, Arc<ServicePortRoute>>,
    /// The Service ports that want each frontend, in the order of their arrival. The first gets it.
    wanted: BTreeMap<FrontendKey, Vec<(ServicePortId, Frontend)>>,
    /// The frontends whose rules may differ from the wanted ones.
    dirty: BTreeSet<FrontendKey>,
    /// The frontends that have no rules because the host uses their port.
    blocked: BTreeSet<FrontendKey>,
    /// The ports that were blocked at the node's address, and are still in use. A load balancer then
    /// omits that address, so they have no frontend.
    ports_in_use: BTreeMap<ServicePortId, ServiceHostPort>,
    /// `None` if the next transaction must replace the table.
    installed: Option<InstalledServiceRules>,
}

#[derive(Debug, Default)]
struct InstalledServiceRules {
    bridges: Vec<u32>,
    frontends: BTreeMap<FrontendKey, Frontend>,
    objects: NftObjectCounts,
}

/// One change of the table.
#[derive(Debug, Default)]
pub(crate) struct ServiceTransaction {
    /// The netlink batch. `None` if the table is up to date.
    pub(crate) batch: Option<Vec<u8>>,
    /// The UDP frontends that changed, each with its endpoints. Other flows to them are stale.
    pub(crate) udp: BTreeMap<ServiceHostPort, BTreeSet<SocketAddrV4>>,
    /// The Service ports that have just lost a port to a program of the host.
    pub(crate) blocked: BTreeSet<(ServicePortId, ServiceHostPort)>,
}

impl ServiceRules {
    pub(crate) const fn new(table: String, host: ServiceHost) -> Self {
        Self {
            table,
            host,
            bridges: Vec::new(),
            routes: BTreeMap::new(),
            wanted: BTreeMap::new(),
            dirty: BTreeSet::new(),
            blocked: BTreeSet::new(),
            ports_in_use: BTreeMap::new(),
            installed: None,
        }
    }

    pub(crate) fn table(&self) -> &str {
        &self.table
    }

    pub(crate) const fn host(&self) -> &ServiceHost {
        &self.host
    }

    /// Returns true if there is a Service other than the API's and the DNS's.
    pub(crate) fn has_user_services(&self) -> bool {
        self.routes.keys().any(|id| !is_api(id) && !is_dns(id))
    }

    /// Returns the endpoints that listen on the host's loopback interface.
    pub(crate) fn loopback_endpoints(
        &self,
    ) -> impl Iterator<Item = (ServiceProtocol, SocketAddrV4)> {
        let all = self.routes.values().flat_map(|route| {
            let endpoints = route.endpoints.iter();
            endpoints.map(|endpoint| (route.id.protocol, endpoint.address))
        });
        all.filter(|(_, address)| address.ip().is_loopback())
    }

    /// Returns the number of frontends that the host's own programs keep from having rules.
    pub(crate) fn blocked_count(&self) -> usize {
        let is_internal = |key: &&FrontendKey| key.origin == TrafficOrigin::Internal;
        let blocked = self.blocked.iter().filter(is_internal).map(|key| &key.at);
        BTreeSet::from_iter(blocked.chain(self.ports_in_use.values())).len()
    }

    pub(crate) fn ports_in_use(&self) -> Vec<ServicePortId> {
        self.ports_in_use.keys().cloned().collect()
    }

    /// Takes the new route of a Service port, or its removal.
    pub(crate) fn set_route(&mut self, id: &ServicePortId, route: Option<Arc<ServicePortRoute>>) {
        let old = self.routes.remove(id);
        let old = old.map(|old| frontends(&old, &self.host));
        let route = route.filter(|route| route.frontend.cluster_ip.is_some());
        if route.is_none() {
            self.ports_in_use.remove(id);
        }
        let new = route.as_ref().map(|new| frontends(new, &self.host));
        self.replace_frontends(id, old.unwrap_or_default(), new.unwrap_or_default());
        self.routes.extend(route.map(|route| (id.clone(), route)));
    }

    /// Takes the current facts about the host.
    pub(crate) fn set_host(&mut self, host: ServiceHost) {
        if self.host == host {
            return;
        }
        let before = mem::replace(&mut self.host, host);
        for route in self.routes.values().cloned().collect::<Vec<_>>() {
            let old = frontends(&route, &before);
            let new = frontends(&route, &self.host);
            self.replace_frontends(&route.id, old, new);
        }
    }

    /// Takes the interface indices of the agent's bridges. Unlike a name, an index is not reused, so
    /// the table of an agent that died does not affect the Pods of a later one.
    pub(crate) fn set_bridges(&mut self, bridges: Vec<u32>) {
        self.bridges = bridges;
    }

    /// Makes the next transaction check again which ports the host uses.
    pub(crate) fn recheck_host_ports(&mut self) {
        let is_on_host = |key: &&FrontendKey| self.host.owns(key.at);
        self.dirty.extend(self.wanted.keys().filter(is_on_host));
    }

    /// Makes the next transaction replace the table, because its content is unknown.
    pub(crate) fn forget_installed(&mut self) {
        self.installed = None;
    }

    /// Returns the transaction that brings the table up to date, and assumes that it succeeds.
    /// `is_in_use` returns true if a program of the host listens on a port.
    pub(crate) fn commit(
        &mut self,
        mut is_in_use: impl FnMut(ServiceHostPort) -> bool,
    ) -> ServiceTransaction {
        let (mut installed, mut batch) = self.begin();
        let mut transaction = ServiceTransaction::default();
        let mut in_use = mem::take(&mut self.ports_in_use);
        in_use.retain(|_, at| self.is_reserved(*at) || is_in_use(*at));
        for key in mem::take(&mut self.dirty) {
            let mut first = self.wanted.get(&key).and_then(|all| all.first());
            let is_taken = |_: &mut _| {
                self.host.owns(key.at) && (self.is_reserved(key.at) || is_in_use(key.at))
            };
            let taken = first.take_if(is_taken);
            if key.at.address == Some(self.host.node_ip) {
                in_use.extend(taken.map(|(id, _)| (id.clone(), key.at)));
            }
            match taken {
                Some((id, _)) if self.blocked.insert(key) => {
                    transaction.blocked.insert((id.clone(), key.at));
                }
                Some(_) => {}
                None => _ = self.blocked.remove(&key),
            }
            let new = first.map(|(_, frontend)| frontend);
            if installed.frontends.get(&key) == new {
                continue;
            }
            if let Some(old) = installed.frontends.remove(&key) {
                installed.objects.release(key, &old);
            }
            if let Some(new) = new {
                installed.objects.acquire(key, new);
                installed.frontends.insert(key, new.clone());
            }
            // Each agent of a host has its own DNS server, so no flow to one is stale.
            if key.at.protocol == ServiceProtocol::Udp && first.is_none_or(|(id, _)| !is_dns(id)) {
                let endpoints = new.iter().flat_map(|new| &new.endpoints);
                transaction.udp.entry(key.at).or_default().extend(endpoints);
            }
        }
        installed.objects.write_changes(&mut batch);
        self.ports_in_use = in_use;
        self.installed = Some(installed);
        transaction.batch = (!batch.is_empty()).then(|| batch.finish());
        transaction
    }

    /// Starts a transaction with the changes of the fixed chains.
    fn begin(&mut self) -> (InstalledServiceRules, NftBatch) {
        let is_new = self.installed.is_none();
        let mut installed = self.installed.take().unwrap_or_default();
        let mut batch = NftBatch::update(&self.table);
        if is_new {
            batch = NftBatch::replace(&self.table);
            objects::add_maps(&mut batch);
            self.dirty.extend(self.wanted.keys());
        }
        if is_new || installed.bridges != self.bridges {
            hooks::write_chains(&mut batch, self.host.range, &self.bridges);
            installed.bridges.clone_from(&self.bridges);
        }
        (installed, batch)
    }

    /// Returns true for the ports of SSH and of the API servers on this host.
    fn is_reserved(&self, at: ServiceHostPort) -> bool {
        let api = self.routes.get(&frontend::api_port());
        let mut servers = api.iter().flat_map(|route| &route.endpoints);
        let is_api = servers.any(|server| {
            server.address.port() == at.port && self.host.has_address(*server.address.ip())
        });
        at.protocol == ServiceProtocol::Tcp && (at.port == SSH_PORT || is_api)
    }

    fn replace_frontends(
        &mut self,
        id: &ServicePortId,
        old: BTreeMap<FrontendKey, Frontend>,
        new: BTreeMap<FrontendKey, Frontend>,
    ) {
        for key in old.into_keys().filter(|key| !new.contains_key(key)) {
            let all = self.wanted.entry(key).or_default();
            all.retain(|(owner, _)| owner != id);
            if all.is_empty() {
                self.wanted.remove(&key);
            }
            self.dirty.insert(key);
        }
        for (key, frontend) in new {
            let all = self.wanted.entry(key).or_default();
            match all.iter_mut().find(|(owner, _)| owner == id) {
                Some((_, own)) => *own = frontend,
                None => all.push((id.clone(), frontend)),
            }
            self.dirty.insert(key);
        }
    }
}
