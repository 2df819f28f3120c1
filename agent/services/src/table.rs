//! The routing table: Services joined with their EndpointSlices. An update recomputes only the
//! Services that it touches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};
use stoa_client::ListWatchUpdate;
use stoa_client::reflector::{Reflector, WatchedChange, WatchedKey};

use crate::record::{ServicePortSpec, ServiceRecord, ServiceTarget, SliceRecord};
use crate::route::{
    EndpointHost, EndpointProximity, RouteEndpoint, ServiceId, ServicePortId, ServicePortRoute,
};

/// The Services of the cluster, as one node sees them.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    node: String,
    zone: Option<String>,
    services: Reflector<Arc<ServiceRecord>>,
    slices: Reflector<Arc<SliceRecord>>,
    /// The names of each Service's slices. They may arrive before the Service.
    slice_names: BTreeMap<ServiceId, BTreeSet<String>>,
    joined: BTreeMap<ServiceId, JoinedService>,
    /// Each address that has a name, with each Service that gives it one.
    named_addresses: BTreeSet<(Ipv4Addr, ServiceId)>,
    is_restored: bool,
}

/// A Service with its endpoints.
#[derive(Debug)]
pub(crate) struct JoinedService {
    pub(crate) record: Arc<ServiceRecord>,
    /// The endpoints of all its slices. A headless Service can have endpoints but no ports.
    pub(crate) hosts: Vec<Arc<EndpointHost>>,
    pub(crate) routes: Vec<Arc<ServicePortRoute>>,
}

/// The content of a table, for the agent's next start.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoutingSnapshot {
    services: Vec<(WatchedKey, Arc<ServiceRecord>)>,
    slices: Vec<(WatchedKey, Arc<SliceRecord>)>,
    #[serde(default)]
    zone: Option<String>,
}

impl RoutingTable {
    pub(crate) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            ..Self::default()
        }
    }

    /// Applies an update and returns the ports whose routes have changed.
    pub(crate) fn apply_service(
        &mut self,
        update: &ListWatchUpdate<Service>,
    ) -> Vec<ServicePortId> {
        let convert = |service: &Service| Some(Arc::new(ServiceRecord::new(service)));
        let changes = self.services.apply(update, convert);
        self.on_services(changes)
    }

    /// Applies an update and returns the ports whose routes have changed.
    pub(crate) fn apply_slice(
        &mut self,
        update: &ListWatchUpdate<EndpointSlice>,
    ) -> Vec<ServicePortId> {
        let convert = |slice: &EndpointSlice| Some(Arc::new(SliceRecord::new(slice)));
        let changes = self.slices.apply(update, convert);
        self.on_slices(changes)
    }

    /// Sets the zone of this node, and returns the ports whose routes have changed.
    pub(crate) fn set_zone(&mut self, zone: Option<String>) -> Vec<ServicePortId> {
        if self.zone == zone {
            return Vec::new();
        }
        self.zone = zone;
        let ids: Vec<ServiceId> = self.joined.keys().cloned().collect();
        ids.iter().flat_map(|id| self.rejoin(id)).collect()
    }

    /// Returns `None` until the first lists are complete.
    pub(crate) fn snapshot(&self) -> Option<RoutingSnapshot> {
        self.is_synced().then(|| RoutingSnapshot {
            services: self.services.records().to_vec(),
            slices: self.slices.records().to_vec(),
            zone: self.zone.clone(),
        })
    }

    /// Fills an empty table, and returns its ports. The first lists replace this content.
    pub(crate) fn restore(&mut self, snapshot: RoutingSnapshot) -> Vec<ServicePortId> {
        self.is_restored = true;
        self.zone = snapshot.zone;
        let changes = self.slices.replace(snapshot.slices);
        self.on_slices(changes);
        let changes = self.services.replace(snapshot.services);
        self.on_services(changes)
    }

    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// Returns true once both first lists are complete.
    pub(crate) const fn is_synced(&self) -> bool {
        self.services.is_synced() && self.slices.is_synced()
    }

    /// Returns true if the table is complete, though perhaps as of the agent's last run.
    pub(crate) const fn is_usable(&self) -> bool {
        self.is_synced() || self.is_restored
    }

    /// The resourceVersion of the newest list or change of EndpointSlices.
    pub(crate) fn revision(&self) -> u64 {
        self.slices.revision()
    }

    pub(crate) fn service(&self, id: &ServiceId) -> Option<&JoinedService> {
        self.joined.get(id)
    }

    pub(crate) fn route(&self, id: &ServicePortId) -> Option<&Arc<ServicePortRoute>> {
        let routes = &self.service(&id.service)?.routes;
        routes.iter().find(|route| route.id == *id)
    }

    /// Returns the slices that name this Service, which need not exist.
    pub(crate) fn slices_of(&self, id: &ServiceId) -> impl Iterator<Item = &SliceRecord> {
        let namespace = id.namespace.clone();
        let names = self.slice_names.get(id).into_iter().flatten();
        names.filter_map(move |name| {
            self.slices
                .records()
                .get(&(namespace.clone(), name.clone()))
                .map(Arc::as_ref)
        })
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = &Arc<ServicePortRoute>> {
        self.joined.values().flat_map(|service| &service.routes)
    }

    pub(crate) fn in_namespace(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (&ServiceId, &JoinedService)> {
        let from = self.joined.range(ServiceId::new(namespace, "")..);
        from.take_while(move |(id, _)| id.namespace == namespace)
    }

    /// Returns the Services that give this address a name.
    pub(crate) fn naming(
        &self,
        ip: Ipv4Addr,
    ) -> impl Iterator<Item = (&ServiceId, &JoinedService)> {
        (self.named_addresses.range((ip, ServiceId::new("", ""))..))
            .take_while(move |(found, _)| *found == ip)
            .filter_map(|(_, id)| self.joined.get_key_value(id))
    }

    fn on_services(
        &mut self,
        changes: Vec<WatchedChange<Arc<ServiceRecord>>>,
    ) -> Vec<ServicePortId> {
        let id = |((namespace, name), _)| ServiceId { namespace, name };
        let ids = changes.into_iter().map(id);
        ids.flat_map(|id| self.rejoin(&id)).collect()
    }

    fn on_slices(&mut self, changes: Vec<WatchedChange<Arc<SliceRecord>>>) -> Vec<ServicePortId> {
        let mut touched = BTreeSet::new();
        for (key, before) in changes {
            if let Some(before) = before {
                let id = ServiceId::new(&key.0, &before.service);
                let names = self.slice_names.entry(id.clone()).or_default();
                names.remove(&key.1);
                if names.is_empty() {
                    self.slice_names.remove(&id);
                }
                touched.insert(id);
            }
            if let Some(slice) = self.slices.records().get(&key) {
                let id = ServiceId::new(&key.0, &slice.service);
                let names = self.slice_names.entry(id.clone()).or_default();
                names.insert(key.1);
                touched.insert(id);
            }
        }
        touched.iter().flat_map(|id| self.rejoin(id)).collect()
    }

    /// Recomputes one Service, and returns its ports whose routes have changed.
    fn rejoin(&mut self, id: &ServiceId) -> BTreeSet<ServicePortId> {
        let old = self.joined.remove(id);
        let new = self.join(id);
        let old_routes = old.as_ref().map_or(&[][..], |old| &old.routes);
        let new_routes = new.as_ref().map_or(&[][..], |new| &new.routes);
        let gone = old_routes.iter().filter(|one| !new_routes.contains(one));
        let added = new_routes.iter().filter(|one| !old_routes.contains(one));
        let changed = gone.chain(added).map(|route| route.id.clone()).collect();
        if let Some(old) = old {
            for ip in old.named_ips() {
                self.named_addresses.remove(&(ip, id.clone()));
            }
        }
        if let Some(new) = new {
            let ips = new.named_ips().map(|ip| (ip, id.clone()));
            self.named_addresses.extend(ips);
            self.joined.insert(id.clone(), new);
        }
        changed
    }

    fn join(&self, id: &ServiceId) -> Option<JoinedService> {
        let record = self
            .services
            .records()
            .get(&(id.namespace.clone(), id.name.clone()))?;
        let has_endpoints = match record.target {
            ServiceTarget::ClusterIp(_) | ServiceTarget::Headless => true,
            ServiceTarget::ExternalName(_) | ServiceTarget::Unallocated => false,
        };
        if !has_endpoints {
            return Some(JoinedService {
                record: Arc::clone(record),
                hosts: Vec::new(),
                routes: Vec::new(),
            });
        }

        let slices: Vec<&SliceRecord> = self.slices_of(id).collect();
        let route = |port: &ServicePortSpec| ServicePortRoute {
            id: ServicePortId {
                service: id.clone(),
                port: port.port,
                protocol: port.protocol,
            },
            name: port.name.clone(),
            node_port: port.node_port,
            frontend: Arc::clone(&record.frontend),
            is_manual: record.is_manual,
            endpoints: self.endpoints(port, &slices),
        };
        Some(JoinedService {
            record: Arc::clone(record),
            hosts: slices
                .iter()
                .flat_map(|slice| &slice.hosts)
                .cloned()
                .collect(),
            routes: record.ports.iter().map(route).map(Arc::new).collect(),
        })
    }

    fn proximity(&self, host: &EndpointHost) -> EndpointProximity {
        if host.node.as_ref() == Some(&self.node) {
            EndpointProximity::Node
        } else if self.zone.is_some() && host.zone == self.zone {
            EndpointProximity::Zone
        } else {
            EndpointProximity::Cluster
        }
    }

    fn endpoints(&self, port: &ServicePortSpec, slices: &[&SliceRecord]) -> Vec<RouteEndpoint> {
        let mut endpoints = Vec::new();
        for slice in slices {
            let is_it =
                |own: &&ServicePortSpec| own.name == port.name && own.protocol == port.protocol;
            let Some(target) = slice.ports.iter().find(is_it) else {
                continue;
            };
            endpoints.extend(slice.hosts.iter().map(|host| RouteEndpoint {
                address: SocketAddrV4::new(host.ip, target.port),
                proximity: self.proximity(host),
                host: Arc::clone(host),
            }));
        }
        // An address is in two slices while it moves, or after a new Pod has taken it over.
        endpoints.sort_by_key(|one| (one.address, !one.host.is_ready, !one.host.is_serving));
        endpoints.dedup_by_key(|one| one.address);
        endpoints
    }
}

impl JoinedService {
    pub(crate) fn ready_hosts(&self) -> impl Iterator<Item = &EndpointHost> {
        let hosts = self.hosts.iter().map(Arc::as_ref);
        hosts.filter(|host| host.is_ready)
    }

    /// The endpoints that have a PTR record. A loopback address keeps its name `localhost`.
    pub(crate) fn named_hosts(&self) -> impl Iterator<Item = &EndpointHost> {
        let is_headless = self.record.target == ServiceTarget::Headless;
        (self.ready_hosts().filter(|host| !host.ip.is_loopback()))
            .filter(move |host| is_headless || host.hostname.is_some())
    }

    fn named_ips(&self) -> impl Iterator<Item = Ipv4Addr> {
        let hosts = self.named_hosts().map(|host| host.ip);
        hosts.chain(self.record.cluster_ip())
    }
}

#[cfg(test)]
mod tests;
