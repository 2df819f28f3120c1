//! The proxy of an agent that cannot program nftables: a listener for each address of a Service.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use stoa_client::{Backoff, random_u64};
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::ambient::{lock, now};
use super::events::ServiceEventRecorder;
use super::handle::ServicesHandle;
use super::limiter::{ShareLimiter, SharePermit, SocketCapacity};
use super::net::TaskScope;
use crate::balancer::{EndpointBalancer, EndpointDemand};
use crate::outage::OutageReports;
use crate::proxy::{FrontendKind, ProxyFrontend, frontends};
use crate::route::{ServiceId, ServiceProtocol};
use crate::table::RoutingTable;

mod health;
mod tcp;
pub(super) mod udp;

/// Maximum number of TCP connections and UDP flows of all listeners together. One namespace gets
/// at most half.
pub(super) const CONNECTIONS: SocketCapacity = SocketCapacity {
    max: 16_384,
    divisor: 8,
};

/// The backoff after a failure to listen. Its maximum is how long a takeover from a stopped agent
/// on the same host can take.
const LISTEN_BACKOFF: Backoff = Backoff::exponential(20, 2_000);

/// Failures in a row before an event. A replaced listener may hold its port for a moment.
const FAILURES_QUIET: u32 = 4;

/// Where the proxy listens, besides on cluster IPs.
#[derive(Clone, Copy, Debug)]
pub struct ServiceProxyOptions {
    /// The address for node ports: the one on which the agent itself listens.
    pub node_port_ip: IpAddr,
}

/// What all listeners share.
#[derive(Debug)]
struct ProxyContext {
    handle: ServicesHandle,
    node_ip: IpAddr,
    warnings: ServiceEventRecorder,
    /// Connections run here, so that they outlive their listener.
    scope: TaskScope,
    connections: ShareLimiter,
}

/// One address of a Service.
#[derive(Debug)]
struct ProxyListener {
    context: Arc<ProxyContext>,
    frontend: ProxyFrontend,
    /// Shared by the listeners of one Service port, so that affinity holds across them.
    balancer: Arc<Mutex<EndpointBalancer>>,
    outage: Mutex<OutageReports>,
}

/// The listeners of one Service.
type RunningListeners = Vec<(Arc<ProxyListener>, AbortOnDropHandle<()>)>;

/// Forwards TCP and UDP on the addresses of Services until the future is dropped.
pub fn run_proxy(
    handle: ServicesHandle,
    client: kube::Client,
    options: ServiceProxyOptions,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        run(handle, client, options, |_| true).await;
    })
}

/// Serves only each Service's `healthCheckNodePort`, for an agent whose kernel forwards the traffic.
pub async fn run_health_checks(
    handle: ServicesHandle,
    client: kube::Client,
    options: ServiceProxyOptions,
) {
    run(handle, client, options, |kind| {
        kind == FrontendKind::HealthCheck
    })
    .await;
}

async fn run(
    handle: ServicesHandle,
    client: kube::Client,
    options: ServiceProxyOptions,
    is_served: fn(FrontendKind) -> bool,
) {
    let (scope, _guard) = TaskScope::new();
    let mut subscription = handle.subscribe_when(RoutingTable::is_usable);
    let context = Arc::new(ProxyContext {
        warnings: ServiceEventRecorder::spawn(handle.clone(), client),
        connections: ShareLimiter::new("proxy connections", CONNECTIONS.get(), &handle),
        handle,
        node_ip: options.node_port_ip,
        scope,
    });
    let mut running: BTreeMap<ServiceId, RunningListeners> = BTreeMap::new();
    loop {
        let ports = subscription.next().await.ports;
        for id in BTreeSet::from_iter(ports.into_iter().map(|(port, _)| port.service)) {
            let mut wanted = (context.handle.table().service(&id))
                .map(|service| frontends(service, context.node_ip))
                .unwrap_or_default();
            wanted.retain(|frontend| is_served(frontend.kind));
            let mut listeners = running.remove(&id).unwrap_or_default();
            ensure_listeners(&context, &mut listeners, wanted);
            if !listeners.is_empty() {
                running.insert(id, listeners);
            }
        }
    }
}

fn ensure_listeners(
    context: &Arc<ProxyContext>,
    running: &mut RunningListeners,
    mut wanted: BTreeSet<ProxyFrontend>,
) {
    for (removed, _task) in running.extract_if(.., |(one, _)| !wanted.remove(&one.frontend)) {
        removed.end_outage();
    }
    for frontend in wanted {
        let mut others = running.iter().map(|(listener, _)| listener);
        let sibling = others.find(|other| other.frontend.port == frontend.port);
        let listener = Arc::new(ProxyListener {
            context: Arc::clone(context),
            balancer: sibling.map_or_else(Arc::default, |other| Arc::clone(&other.balancer)),
            outage: Mutex::default(),
            frontend,
        });
        let task = tokio::spawn(Arc::clone(&listener).run());
        running.push((listener, AbortOnDropHandle::new(task)));
    }
}

impl ProxyListener {
    async fn run(self: Arc<Self>) {
        let mut backoff = LISTEN_BACKOFF;
        let mut failures = 0_u32;
        loop {
            if let Err(error) = self.listen().await {
                failures = failures.saturating_add(1);
                if failures > FAILURES_QUIET && error.kind() == ErrorKind::AddrInUse {
                    self.set_port_in_use(true);
                }
                if failures > FAILURES_QUIET
                    && let Some(warning) = self.frontend.warning(error.kind())
                {
                    if warning.about.field_path.is_none() {
                        self.context.warnings.report(warning);
                    } else if lock(&self.outage).fail(0, now()) {
                        self.context.warnings.report_outage(&warning);
                    }
                }
            }
            sleep(backoff.next(random_u64())).await;
        }
    }

    fn on_bound(&self) {
        self.set_port_in_use(false);
        self.end_outage();
    }

    fn set_port_in_use(&self, is_in_use: bool) {
        if self.frontend.kind != FrontendKind::LoadBalancerIp {
            return;
        }
        let mut ports = self.context.handle.ports_in_use();
        if is_in_use {
            ports.insert(self.frontend.port.clone(), self.frontend.address)
        } else {
            ports.remove(&self.frontend.port)
        };
    }

    fn end_outage(&self) {
        if lock(&self.outage).end() {
            let resolution = self.frontend.resolution();
            self.context.warnings.report_outage(&resolution);
        }
    }

    /// Serves the address. Returns `Ok` only if another agent on this host serves it.
    async fn listen(self: &Arc<Self>) -> io::Result<()> {
        let address = self.frontend.address;
        if self.context.node_ip.is_loopback() && !address.ip().is_loopback() {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        let _claim = match self.claim() {
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Ok(()),
            claim => claim?,
        };
        let bind_tcp = async || {
            TcpListener::bind(address)
                .await
                .inspect(|_| self.on_bound())
        };
        match self.frontend.protocol() {
            ServiceProtocol::Tcp if self.frontend.kind == FrontendKind::HealthCheck => {
                health::serve(self, bind_tcp().await?).await;
            }
            ServiceProtocol::Tcp => tcp::serve(self, bind_tcp().await?).await,
            ServiceProtocol::Udp => {
                let socket = UdpSocket::bind(address).await?;
                self.on_bound();
                udp::serve(self, socket).await;
            }
            ServiceProtocol::Sctp => return Err(ErrorKind::Unsupported.into()),
        }
        Ok(())
    }

    /// Marks the address as served for this Service. An abstract socket has the scope and lifetime
    /// of a port, and lets the other agents on the host distinguish a peer from a conflict.
    /// `SO_REUSEPORT` would instead break affinity and mix the traffic of two clusters.
    fn claim(&self) -> io::Result<UnixDatagram> {
        let frontend = &self.frontend;
        let protocol = self.frontend.protocol().as_str();
        let name = format!(
            "stoa/{}/{}/{protocol}",
            frontend.service_uid, frontend.address
        );
        let socket = UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(name)?)?;
        // Nothing reads from it, so nothing may be queued on it.
        socket.shutdown(std::net::Shutdown::Read)?;
        Ok(socket)
    }

    /// Returns the permit for a connection or a flow.
    fn admit(&self) -> Option<SharePermit> {
        let context = &self.context;
        let service = &self.frontend.port.service;
        context
            .warnings
            .acquire_or_warn(&context.connections, service)
    }

    /// Returns what a client needs from its endpoint, or `None` if it may not use this listener.
    fn demand(&self, client: IpAddr) -> Option<EndpointDemand> {
        let table = self.context.handle.table();
        let route = table.route(&self.frontend.port)?;
        Some(EndpointDemand {
            pinned: None,
            scope: self.frontend.scope(route, client)?,
            client: Some(client),
            failed: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests;
