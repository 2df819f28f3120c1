//! Writes the nftables table of Services, and does what must accompany it: the checks of the host's
//! ports, the removal of stale UDP flows, and the route to cluster IPs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use stoa_log_throttle::LogThrottle;
use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::rootless::{self, in_bridge_namespace};
use stoa_services::{ServiceEventRecorder, ServicePortId, ServicePortRoute, ServiceProtocol};
use tokio::sync::Notify;
use tracing::{info, warn};

use super::NetworkManager;
use super::loopback_forwards::LoopbackForwards;
use super::mac::agent_id;
use super::socket::{NetlinkSocket, is_errno};
use crate::link::Mac;
use crate::nftables::batch::NftBatch;
use crate::service_rules::{OUTPUT_CHAIN, ServiceHost, ServiceHostPort, ServiceRules};
use crate::{conntrack, route};

/// How long a port stays with the host after a program last listened on it, so that the program
/// can restart.
const PORT_KEPT: Duration = Duration::from_secs(60);

/// The file with the range of cluster IPs, for removing its route without a server.
const RANGE_FILE: &str = "service-range";

/// What the agent's metrics say about the table.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServiceTableStats {
    /// The revision of EndpointSlices that the table has reached.
    pub revision: u64,
    /// How often the table was changed.
    pub changes: u64,
    /// How often a change failed.
    pub failures: u64,
    /// How long the last change took, from the changed routes to the kernel's confirmation.
    pub last_change: Duration,
    /// The addresses and ports of Services that programs of the host use.
    pub blocked_ports: usize,
}

/// The agent's table of Services. It exists only while something on this host needs it. All methods
/// block, and all but `new` must be called in the network namespace of the bridges.
#[derive(Debug)]
pub struct ServiceTable {
    rules: ServiceRules,
    networks: NetworkManager,
    events: ServiceEventRecorder,
    /// The revision of the routes in `rules`.
    revision: u64,
    /// Whether a run has the cluster's DNS or the cluster IP of the API.
    has_clients: bool,
    /// Whether the kernel may have the table, also from an earlier agent process.
    may_exist: bool,
    /// Stays open, because closing it waits until the kernel has freed the deleted rules.
    socket: Option<NetlinkSocket>,
    /// When a program of the host was last seen listening on each port.
    used_ports: BTreeMap<ServiceHostPort, Instant>,
    forwards: LoopbackForwards,
    failure_log: LogThrottle,
    /// The counters for the agent's metrics.
    pub stats: ServiceTableStats,
}

/// Returns true if this process may change nftables, and the kernel has it.
#[must_use]
pub fn can_program_nftables() -> bool {
    in_bridge_namespace(|| has_rules("stoa")).is_ok()
}

pub(super) fn has_rules(table: &str) -> io::Result<bool> {
    NetlinkSocket::netfilter()?.has_rules(table, OUTPUT_CHAIN)
}

pub(super) fn table_name(owner: Mac) -> String {
    format!("stoa-services-{}", agent_id(owner))
}

/// Removes the route to cluster IPs that a stopped agent may have added.
pub(super) fn remove_recorded_route(networks: &Path) -> io::Result<()> {
    let path = networks.join(RANGE_FILE);
    if let Ok(range) = fs::read_to_string(&path).unwrap_or_default().parse() {
        let _was_not_needed = NetlinkSocket::route()?.request(&route::delete_service_route(range));
        fs::remove_file(path)?;
    }
    Ok(())
}

impl ServiceTable {
    /// Does not touch the kernel's table yet.
    pub fn new(
        networks: NetworkManager,
        host: ServiceHost,
        events: ServiceEventRecorder,
    ) -> io::Result<Self> {
        let name = table_name(networks.inner.bridges.owner);
        networks.inner.bridges.policies.set_dns_port(host.dns_port);
        let range_file = networks.inner.data_dir.networks().join(RANGE_FILE);
        let _disk_is_full = fs::write(range_file, host.range.to_string());
        Ok(Self {
            may_exist: in_bridge_namespace(|| has_rules(&name))?,
            forwards: LoopbackForwards::default(),
            rules: ServiceRules::new(name, host),
            networks,
            events,
            revision: 0,
            has_clients: false,
            socket: None,
            used_ports: BTreeMap::new(),
            failure_log: LogThrottle::new(),
            stats: ServiceTableStats::default(),
        })
    }

    /// Applies the routes that have changed up to `revision`. The first call must have all routes.
    pub fn apply(
        &mut self,
        ports: Vec<(ServicePortId, Option<Arc<ServicePortRoute>>)>,
        revision: u64,
    ) {
        let began = Instant::now();
        for (id, route) in ports {
            self.rules.set_route(&id, route);
        }
        self.revision = revision;
        if self.stats.changes == 0 || !self.may_exist {
            self.observe_host();
        }
        self.write(began);
    }

    /// Brings the table up to date with the agent's bridge and runs.
    pub fn refresh(&mut self) {
        self.observe_host();
        self.write(Instant::now());
    }

    /// Repairs what others may have changed: the table, the route, the ports in use and the host's
    /// advertised address.
    pub fn repair(&mut self, node_ip: Ipv4Addr) {
        let host = self.rules.host().clone();
        self.rules.set_host(ServiceHost { node_ip, ..host });
        if self.may_exist && has_rules(self.rules.table()).is_ok_and(|has| !has) {
            self.rules.forget_installed();
        }
        self.used_ports.retain(|_, at| at.elapsed() < PORT_KEPT);
        self.rules.recheck_host_ports();
        self.refresh();
    }

    /// Returns the Service ports that programs of the host hold at the node's address.
    #[must_use]
    pub fn ports_in_use(&self) -> Vec<ServicePortId> {
        self.rules.ports_in_use()
    }

    /// Returns the signal that another program has changed the table. [`Self::rewrite`] is then due.
    #[must_use]
    pub fn damage(&self) -> Arc<Notify> {
        Arc::clone(&self.networks.inner.service_damage)
    }

    /// Replaces the table, whatever it contains.
    pub fn rewrite(&mut self) {
        self.may_exist = true;
        self.rules.forget_installed();
        self.refresh();
    }

    /// Deletes the table and the route.
    pub fn remove(&mut self) -> io::Result<()> {
        self.rules.forget_installed();
        if self.may_exist {
            self.send(&NftBatch::delete_table(self.rules.table()))?;
            let route = route::delete_service_route(self.rules.host().range);
            let _was_not_needed = NetlinkSocket::route()?.request(&route);
            self.may_exist = false;
        }
        Ok(())
    }

    fn observe_host(&mut self) {
        let inner = &self.networks.inner;
        let bridges = self.networks.subscribe_bridges().borrow().clone();
        // Only the runs on the host's network have a directory without a record.
        let is_on_host = |id: &RunId| matches!(inner.network_dir(id).read(), Ok(None));
        let has_host_runs = || {
            inner
                .list_runs()
                .is_ok_and(|all| all.iter().any(is_on_host))
        };
        self.has_clients = !bridges.is_empty() || has_host_runs();
        if let Ok(indices) = interface_indices(bridges.keys()) {
            self.rules.set_bridges(indices);
        }
        if let Ok(addresses) = host_addresses() {
            let host = self.rules.host().clone();
            self.rules.set_host(ServiceHost { addresses, ..host });
        }
    }

    fn forward_loopback(&mut self) -> io::Result<()> {
        if rootless::host().is_none() {
            return Ok(());
        }
        let executors = self.networks.inner.options.executor_port;
        let executors = executors.map(|port| {
            (
                ServiceProtocol::Tcp,
                SocketAddrV4::new(Ipv4Addr::LOCALHOST, port),
            )
        });
        self.forwards
            .ensure(self.rules.loopback_endpoints().chain(executors).collect())
    }

    fn write(&mut self, began: Instant) {
        let forwarded = self.forward_loopback();
        let written = if self.has_clients || self.rules.has_user_services() {
            // After a failure the table is replaced, which helps if somebody has changed it.
            self.commit(began).or_else(|_changed| self.commit(began))
        } else {
            self.remove()
        };
        let now = Instant::now();
        match written.and(forwarded) {
            Ok(()) => {
                self.stats.revision = self.revision;
                if self.failure_log.clear(now).is_some() {
                    info!("the nftables rules of Services are up to date again");
                }
            }
            Err(error) => {
                self.stats.failures += 1;
                if self.failure_log.observe((), now).is_some() {
                    let table = self.rules.table();
                    warn!(%error, table, "cannot write the nftables rules of Services; retrying");
                }
            }
        }
    }

    fn commit(&mut self, began: Instant) -> io::Result<()> {
        let transaction = self.rules.commit(|at| {
            if is_in_use(at) {
                self.used_ports.insert(at, began);
            }
            self.used_ports.contains_key(&at)
        });
        self.stats.blocked_ports = self.rules.blocked_count();
        for (id, at) in &transaction.blocked {
            let message = format!(
                "the host uses {at} itself, so the Service does not get that port there; choose another"
            );
            warn!(service = %id.service, "{message}");
            self.events.warn(&id.service, "PortInUse", message);
        }
        if let Some(batch) = &transaction.batch {
            self.may_exist = true;
            let sent = self.send(batch);
            sent.inspect_err(|_| self.rules.forget_installed())?;
            self.stats.changes += 1;
            self.stats.last_change = began.elapsed();
        }
        if let Err(error) = delete_stale_flows(&transaction.udp, self.rules.host()) {
            warn!(%error, "cannot delete conntrack entries; UDP clients may keep a removed endpoint");
        }
        if let Err(error) = ensure_route(self.rules.host())
            && transaction.batch.is_some()
        {
            warn!(%error, "cannot add a route to the cluster IPs; give the host a default route");
        }
        Ok(())
    }

    /// A socket that has reported an error is closed, since more errors may be queued in it.
    fn send(&mut self, batch: &[u8]) -> io::Result<()> {
        let socket = self
            .socket
            .take()
            .map_or_else(NetlinkSocket::netfilter, Ok)?;
        socket.request(batch)?;
        self.socket = Some(socket);
        Ok(())
    }
}

fn interface_indices<'a>(names: impl Iterator<Item = &'a String>) -> io::Result<Vec<u32>> {
    let socket = NetlinkSocket::route()?;
    let links = names.filter_map(|name| socket.find_link(name).transpose());
    links.map(|link| Ok(link?.index)).collect()
}

fn host_addresses() -> io::Result<BTreeSet<Ipv4Addr>> {
    let all = NetlinkSocket::route()?.host_addresses()?;
    Ok(all.iter().map(|host| host.address).collect())
}

/// Binds the port for a moment. SCTP is not tried, since that would load its kernel module.
fn is_in_use(at: ServiceHostPort) -> bool {
    let address = SocketAddrV4::new(at.address.unwrap_or(Ipv4Addr::UNSPECIFIED), at.port);
    let bind_tcp = || {
        let socket = socket_with(
            AddressFamily::INET,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        // Only a listener counts, and a program that binds at this moment is not disturbed.
        sockopt::set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &address)
    };
    match at.protocol {
        ServiceProtocol::Tcp => bind_tcp() == Err(Errno::ADDRINUSE),
        ServiceProtocol::Udp => {
            UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        }
        ServiceProtocol::Sctp => false,
    }
}

/// Deletes the conntrack entries of UDP flows to these frontends that do not lead to their endpoints.
fn delete_stale_flows(
    frontends: &BTreeMap<ServiceHostPort, BTreeSet<SocketAddrV4>>,
    host: &ServiceHost,
) -> io::Result<()> {
    let ports: BTreeSet<u16> = frontends.keys().map(|at| at.port).collect();
    if ports.is_empty() {
        return Ok(());
    }
    let socket = NetlinkSocket::netfilter()?;
    for port in ports {
        let endpoints = |address| {
            let protocol = ServiceProtocol::Udp;
            frontends.get(&ServiceHostPort {
                address,
                protocol,
                port,
            })
        };
        for entry in socket.request(&conntrack::dump_request(port))? {
            let is_stale = |to: Ipv4Addr| {
                let node_port = || match endpoints(None) {
                    Some(valid) if host.has_address(to) => Some(valid),
                    _ => None,
                };
                let valid = endpoints(Some(to)).or_else(node_port);
                let current = conntrack::responder(&entry);
                valid
                    .zip(current)
                    .is_some_and(|(valid, now)| !valid.contains(&now))
            };
            match conntrack::delete_request(&entry, port, is_stale).map(|it| socket.request(&it)) {
                // ENOENT: the entry has already expired.
                Some(Err(error)) if !is_errno(&error, Errno::NOENT) => return Err(error),
                Some(_) | None => {}
            }
        }
    }
    Ok(())
}

fn ensure_route(host: &ServiceHost) -> io::Result<()> {
    // Connecting a UDP socket looks up the route and sends nothing.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    let source = Some(host.node_ip).filter(|own| host.has_address(*own));
    if socket.connect((host.range.address_at(1), 443)).is_ok() {
        if socket.local_addr()?.ip().is_loopback() && source.is_some_and(|own| !own.is_loopback()) {
            // The route was added while the host had no address. The next repair replaces it.
            NetlinkSocket::route()?.request(&route::delete_service_route(host.range))?;
        }
        return Ok(());
    }
    let route = route::add_service_route(host.range, source.unwrap_or(Ipv4Addr::LOCALHOST));
    NetlinkSocket::route()?.ensure(&route)
}
