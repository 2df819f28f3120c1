//! The shared routing table, notification of its changes, and the requests in flight to endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::ambient::{lock, now};
use super::handover::ListenerState;
use crate::balancer::{EndpointBalancer, EndpointDemand};
use crate::ingress::counters::{IngressCounters, IngressStats};
use crate::record::ServiceLink;
use crate::route::{RouteEndpoint, ServicePortId, ServicePortRoute, ServiceProtocol};
use crate::table::RoutingTable;

/// How long [`ServicesHandle::drained`] waits for one request. Without this bound, an endless
/// response would delay every later rollout too.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The Services that an agent knows. Clones share one table.
#[derive(Clone, Debug)]
pub struct ServicesHandle(Arc<SharedRouting>);

/// The changes of a table since the last call of [`RouteSubscription::next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteChanges {
    /// Each changed port with its route, or `None` if it was removed. Empty if only the revision
    /// has changed.
    pub ports: Vec<(ServicePortId, Option<Arc<ServicePortRoute>>)>,
    /// The resourceVersion of the newest list or change of EndpointSlices that this includes.
    pub revision: u64,
}

/// Follows the changes of a table. Changes accumulate by port, so a slow reader costs no memory.
#[derive(Debug)]
pub struct RouteSubscription {
    handle: ServicesHandle,
    /// The first batch waits for this condition.
    is_complete: fn(&RoutingTable) -> bool,
    updates: watch::Receiver<()>,
    pending: Arc<PendingPorts>,
    /// The revision of the last batch.
    revision: Option<u64>,
}

/// An endpoint in use. [`ServicesHandle::drained`] waits for this value to be dropped.
#[derive(Debug)]
pub(super) struct EndpointLease {
    pub(super) endpoint: RouteEndpoint,
    handle: ServicesHandle,
    id: u64,
}

type PendingPorts = Mutex<BTreeSet<ServicePortId>>;

/// The table is always locked before the other fields.
#[derive(Debug)]
struct SharedRouting {
    table: RwLock<RoutingTable>,
    updates: watch::Sender<()>,
    subscribers: Mutex<Vec<Weak<PendingPorts>>>,
    leases: Mutex<OpenLeases>,
    /// By resource and namespace.
    rejections: Mutex<BTreeMap<(&'static str, String), u64>>,
    /// By the namespace and name of the Ingress.
    requests: Mutex<BTreeMap<(String, String), Arc<IngressCounters>>>,
    listeners: ListenerState,
    /// The addresses of load balancers at which the proxy has found another program.
    ports_in_use: Mutex<BTreeMap<ServicePortId, SocketAddr>>,
}

#[derive(Debug, Default)]
struct OpenLeases {
    next_id: u64,
    by_id: BTreeMap<u64, OpenLease>,
}

#[derive(Debug)]
struct OpenLease {
    route: Arc<ServicePortRoute>,
    address: SocketAddrV4,
    /// Set when somebody first waits for it: what its release cancels, and until when they wait.
    awaited: Option<(CancellationToken, Instant)>,
}

impl ServicesHandle {
    /// Creates an empty table for the agent of this name. [`crate::watch_services`] fills it.
    #[must_use]
    pub fn new(node_name: &str) -> Self {
        Self(Arc::new(SharedRouting {
            table: RwLock::new(RoutingTable::new(node_name)),
            updates: watch::Sender::new(()),
            subscribers: Mutex::default(),
            leases: Mutex::default(),
            rejections: Mutex::default(),
            requests: Mutex::default(),
            listeners: ListenerState::default(),
            ports_in_use: Mutex::default(),
        }))
    }

    /// Returns the ports of load balancers that other programs keep from the proxy. It tries each
    /// again, because the proxy has no listener for an address that the load balancer omits.
    #[must_use]
    pub fn proxy_ports_in_use(&self) -> Vec<ServicePortId> {
        let table = self.table();
        let mut ports = self.ports_in_use();
        ports.retain(|id, address| {
            table.route(id).is_some()
                && match id.protocol {
                    ServiceProtocol::Tcp => TcpListener::bind(*address).is_err(),
                    ServiceProtocol::Udp => UdpSocket::bind(*address).is_err(),
                    ServiceProtocol::Sctp => false,
                }
        });
        ports.keys().cloned().collect()
    }

    pub(super) fn ports_in_use(&self) -> MutexGuard<'_, BTreeMap<ServicePortId, SocketAddr>> {
        lock(&self.0.ports_in_use)
    }

    /// Follows the table. The first batch comes once the first lists are complete, and has all
    /// ports.
    #[must_use]
    pub fn subscribe(&self) -> RouteSubscription {
        self.subscribe_when(RoutingTable::is_synced)
    }

    /// Returns true once the first lists of Services and EndpointSlices are complete.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.table().is_synced()
    }

    /// Waits until the first lists are complete.
    pub async fn synced(&self) {
        let mut updates = self.updates();
        while !self.is_synced() {
            let _sender_lives = updates.changed().await;
        }
    }

    /// Returns the resourceVersion of the newest list or change of EndpointSlices.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.table().revision()
    }

    /// Returns the routes of all Service ports.
    #[must_use]
    pub fn routes(&self) -> Vec<Arc<ServicePortRoute>> {
        self.table().routes().cloned().collect()
    }

    /// Returns those Services of a namespace that have a cluster IP, by name.
    #[must_use]
    pub fn namespace_services(&self, namespace: &str) -> Vec<ServiceLink> {
        let table = self.table();
        let links = table.in_namespace(namespace).filter_map(|(id, service)| {
            Some(ServiceLink {
                name: id.name.clone(),
                cluster_ip: service.record.cluster_ip()?,
                ports: service.record.ports.clone(),
            })
        });
        links.collect()
    }

    /// Waits for the requests that this agent's Ingress and proxy have in flight now to endpoints
    /// that are no longer ready, but for each at most five seconds over all calls.
    pub async fn drained(&self) {
        for (released, deadline) in self.draining() {
            let _late = timeout_at(deadline, released.cancelled()).await;
        }
    }

    /// Returns how many connections and queries were rejected because their namespace had its share,
    /// by resource and namespace. The namespace is empty if it was not known.
    #[must_use]
    pub fn share_rejections(&self) -> BTreeMap<(String, String), u64> {
        let all = lock(&self.0.rejections).clone().into_iter();
        let label = |resource: &str| resource.to_lowercase().replace(' ', "_");
        all.map(|((resource, namespace), count)| ((label(resource), namespace), count))
            .collect()
    }

    /// Returns the requests of each Ingress that has had one, by its namespace and name.
    #[must_use]
    pub fn ingress_stats(&self) -> Vec<((String, String), IngressStats)> {
        lock(&self.0.requests)
            .iter()
            .map(|(key, counters)| (key.clone(), counters.read()))
            .collect()
    }

    pub(super) fn ingress_counters(
        &self,
    ) -> MutexGuard<'_, BTreeMap<(String, String), Arc<IngressCounters>>> {
        lock(&self.0.requests)
    }

    pub(super) fn listeners(&self) -> &ListenerState {
        &self.0.listeners
    }

    pub(super) fn count_rejection(&self, resource: &'static str, namespace: String) {
        *lock(&self.0.rejections)
            .entry((resource, namespace))
            .or_default() += 1;
    }

    fn draining(&self) -> Vec<(CancellationToken, Instant)> {
        let table = self.table();
        let is_ready = |lease: &OpenLease| {
            let route = table.route(&lease.route.id);
            let endpoint = route.and_then(|route| route.endpoint(lease.address));
            endpoint.is_some_and(|one| one.host.is_ready && !one.host.is_terminating)
        };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut leases = lock(&self.0.leases);
        (leases.by_id.values_mut().filter(|lease| !is_ready(lease)))
            .map(|one| {
                one.awaited
                    .get_or_insert_with(|| (CancellationToken::new(), deadline))
                    .clone()
            })
            .collect()
    }

    pub(super) fn table(&self) -> RwLockReadGuard<'_, RoutingTable> {
        self.0.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the table. `change` returns the ports that it has changed.
    pub(super) fn update(&self, change: impl FnOnce(&mut RoutingTable) -> Vec<ServicePortId>) {
        let mut table = self.0.table.write().unwrap_or_else(PoisonError::into_inner);
        let changed = change(&mut table);
        lock(&self.0.subscribers).retain(|subscriber| {
            let pending = subscriber.upgrade();
            let add = |pending: Arc<PendingPorts>| lock(&pending).extend(changed.iter().cloned());
            pending.map(add).is_some()
        });
        drop(table);
        self.0.updates.send_replace(());
    }

    pub(super) fn updates(&self) -> watch::Receiver<()> {
        self.0.updates.subscribe()
    }

    pub(super) fn subscribe_when(
        &self,
        is_complete: fn(&RoutingTable) -> bool,
    ) -> RouteSubscription {
        let pending = Arc::default();
        lock(&self.0.subscribers).push(Arc::downgrade(&pending));
        RouteSubscription {
            handle: self.clone(),
            is_complete,
            updates: self.updates(),
            pending,
            revision: None,
        }
    }

    /// Chooses an endpoint. The table stays locked until the lease is recorded, so that `drained`
    /// cannot miss a request to an endpoint that has just been removed.
    pub(super) fn lease(
        &self,
        port: &ServicePortId,
        balancer: &Mutex<EndpointBalancer>,
        demand: &EndpointDemand,
    ) -> Option<EndpointLease> {
        let table = self.table();
        let route = table.route(port)?;
        let endpoint = lock(balancer).choose(route, demand, now())?.clone();
        let lease = OpenLease {
            route: Arc::clone(route),
            address: endpoint.address,
            awaited: None,
        };
        let mut leases = lock(&self.0.leases);
        let id = leases.next_id;
        leases.next_id += 1;
        leases.by_id.insert(id, lease);
        Some(EndpointLease {
            endpoint,
            handle: self.clone(),
            id,
        })
    }
}

impl RouteSubscription {
    /// Waits for the next changes. Cancel safe.
    pub async fn next(&mut self) -> RouteChanges {
        loop {
            self.updates.mark_unchanged();
            if let Some(changes) = self.take() {
                return changes;
            }
            let _sender_lives = self.updates.changed().await;
        }
    }

    fn take(&mut self) -> Option<RouteChanges> {
        let table = self.handle.table();
        let mut ids = std::mem::take(&mut *lock(&self.pending));
        if !(self.is_complete)(&table) {
            return None;
        }
        let revision = table.revision();
        match self.revision.replace(revision) {
            None => ids = table.routes().map(|route| route.id.clone()).collect(),
            Some(last) if last == revision && ids.is_empty() => return None,
            Some(_) => {}
        }
        let with_route = |id: ServicePortId| {
            let route = table.route(&id).cloned();
            (id, route)
        };
        let ports = ids.into_iter().map(with_route).collect();
        Some(RouteChanges { ports, revision })
    }
}

impl Drop for EndpointLease {
    fn drop(&mut self) {
        let lease = lock(&self.handle.0.leases).by_id.remove(&self.id);
        if let Some((released, _)) = lease.and_then(|lease| lease.awaited) {
            released.cancel();
        }
    }
}
