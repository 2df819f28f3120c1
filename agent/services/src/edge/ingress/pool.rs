//! Idle connections to backends. One is reused only for the Pod or Task that it was opened to, and is
//! closed when that stops being an endpoint.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddrV4;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_manifests::ingress::BackendProtocol;

use super::backend::BackendConnection;
use crate::balancer::EndpointBalancer;
use crate::edge::ambient::{lock, now};
use crate::edge::idle_stream::EndpointRemoval;
use crate::route::{EndpointScope, RouteEndpoint, ServicePortId, ServicePortRoute};

/// How often idle connections are checked, since nothing polls them.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// How long a connection is kept without a request.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// Maximum number of idle connections to one endpoint.
const IDLE_MAX: usize = 128;

/// Maximum number of requests on one HTTP/2 connection. No common server allows fewer.
const STREAMS_MAX: usize = 100;

/// The pools of all Service ports that have had a request.
#[derive(Debug, Default)]
pub(super) struct BackendPools(Mutex<BTreeMap<ServicePortId, Arc<BackendPool>>>);

/// The state of one Service port.
#[derive(Debug, Default)]
pub(super) struct BackendPool {
    pub(super) balancer: Mutex<EndpointBalancer>,
    endpoints: Mutex<BTreeMap<SocketAddrV4, Arc<EndpointPool>>>,
}

/// The connections to one endpoint.
pub(super) struct EndpointPool {
    pub(super) endpoint: RouteEndpoint,
    pub(super) removal: Arc<EndpointRemoval>,
    /// The most recently used is last. It is `None` while the endpoint gets no new requests.
    idle: Mutex<Option<Vec<(BackendProtocol, BackendConnection)>>>,
}

/// Where the connections of one protocol to one endpoint are kept.
pub(super) struct EndpointConnections {
    pub(super) pool: Arc<EndpointPool>,
    pub(super) protocol: BackendProtocol,
}

impl fmt::Debug for EndpointPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointPool").finish_non_exhaustive()
    }
}

impl BackendPools {
    pub(super) fn pool(&self, port: &ServicePortId) -> Arc<BackendPool> {
        let mut pools = lock(&self.0);
        match pools.get(port) {
            Some(pool) => Arc::clone(pool),
            None => Arc::clone(pools.entry(port.clone()).or_default()),
        }
    }

    /// Closes the idle connections to endpoints that get no new requests, whose shutdown may be waiting
    /// for them. Notifies the other connections if their endpoint is removed.
    pub(super) fn prune(&self, port: &ServicePortId, route: Option<&ServicePortRoute>) {
        let pool = match route {
            Some(_) => lock(&self.0).get(port).cloned(),
            None => lock(&self.0).remove(port),
        };
        let Some(pool) = pool else { return };
        let has_others =
            route.is_some_and(|route| !route.selected(EndpointScope::Cluster).is_empty());
        lock(&pool.endpoints).retain(|address, own| {
            let current = route
                .and_then(|route| route.endpoint(*address))
                .filter(|it| own.is_for(it));
            let is_removed = current.is_none_or(|it| {
                !it.host.is_ready && !it.host.is_serving && !it.host.is_terminating
            });
            own.removal.is_removed.store(is_removed, Relaxed);
            own.removal
                .is_replaced
                .store(is_removed && has_others, Relaxed);
            let is_selected =
                route.is_some_and(|route| route.selects(EndpointScope::Cluster, &own.endpoint));
            let mut idle = lock(&own.idle);
            *idle = is_selected.then(|| idle.take().unwrap_or_default());
            current.is_some()
        });
    }

    /// Closes the idle connections that their backends have closed, or that are no longer needed.
    pub(super) fn close_unused(&self) {
        let pools = Vec::from_iter(lock(&self.0).values().cloned());
        let now = now();
        for endpoint in pools
            .iter()
            .flat_map(|pool| Vec::from_iter(lock(&pool.endpoints).values().cloned()))
        {
            if let Some(idle) = &mut *lock(&endpoint.idle) {
                idle.retain_mut(|(_, one)| now - one.last_used < UNUSED_MAX && one.is_ready());
            }
        }
    }
}

impl BackendPool {
    pub(super) fn connections(
        &self,
        endpoint: &RouteEndpoint,
        protocol: BackendProtocol,
    ) -> EndpointConnections {
        let new = || {
            Arc::new(EndpointPool {
                endpoint: endpoint.clone(),
                removal: Arc::default(),
                idle: Mutex::new(Some(Vec::new())),
            })
        };
        let mut endpoints = lock(&self.endpoints);
        let pool = endpoints.entry(endpoint.address).or_insert_with(new);
        if !pool.is_for(endpoint) {
            pool.removal.is_removed.store(true, Relaxed);
            *pool = new();
        }
        EndpointConnections {
            pool: Arc::clone(pool),
            protocol,
        }
    }
}

impl EndpointPool {
    fn is_for(&self, endpoint: &RouteEndpoint) -> bool {
        Arc::ptr_eq(&self.endpoint.host, &endpoint.host)
            || self.endpoint.host.target_uid == endpoint.host.target_uid
    }
}

impl EndpointConnections {
    /// Returns an idle connection, or one of HTTP/2 that can take a further request.
    pub(super) fn take(&self) -> Option<BackendConnection> {
        let mut idle = lock(&self.pool.idle);
        let idle = idle.as_mut()?;
        if self.protocol.is_http2 {
            let mut own = idle
                .iter_mut()
                .filter(|(protocol, _)| *protocol == self.protocol);
            return own.find_map(|(_, connection)| connection.share(STREAMS_MAX));
        }
        loop {
            let (_, mut connection) = idle.remove(
                idle.iter()
                    .rposition(|(protocol, _)| *protocol == self.protocol)?,
            );
            if connection.is_ready() {
                return Some(connection);
            }
        }
    }

    /// Lets other requests use a new connection, if it is one of HTTP/2.
    pub(super) fn offer(&self, connection: &mut BackendConnection) {
        if let Some(shared) = connection.share(STREAMS_MAX) {
            self.keep(shared);
        }
    }

    /// Keeps an HTTP/1.1 connection whose response has been read to its end.
    pub(super) fn give_back(&self, mut connection: BackendConnection) {
        if !connection.is_http2() && connection.is_ready() {
            connection.last_used = now();
            self.keep(connection);
        }
    }

    fn keep(&self, connection: BackendConnection) {
        if let Some(idle) = lock(&self.pool.idle)
            .as_mut()
            .filter(|idle| idle.len() < IDLE_MAX)
        {
            idle.push((self.protocol, connection));
        }
    }
}
