//! Chooses between nftables and the proxy, and passes every change of the routes on.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use stoa_client::Api;
use stoa_client::{Backoff, SharedServerList, error_chain};
use stoa_network::edge::NetworkManager;
use stoa_network::edge::service_table::{ServiceTable, can_program_nftables};
use stoa_network::service_rules::ServiceHost;
use stoa_network::subnet::Subnet;
use stoa_runtime::edge::files::write_marker;
use stoa_runtime::edge::kernel::{clock, rootless};
use stoa_services::{RouteChanges, ServiceEventRecorder, ServiceProxyOptions};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::listeners::{ListenerSettings, START_DELAY_MAX, bind_dns};
use super::{ServiceMode, ServiceNetwork, StartingSockets, lock};
use crate::edge::standby::StandbyConfig;
use crate::edge::sync::address::AddressTracker;
use crate::edge::sync::register::AgentRegistration;

/// Interval between repairs of the table, and between checks of the ports that the host uses.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);

/// How long servers may lack a range of cluster IPs before runs start without Services. A new cluster
/// creates it at once.
const RANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long requests in flight to removed endpoints can hold back the agent's revision.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the previous standby serves alone while this agent cannot list the Services. Neither then
/// reaches a server.
const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The file that says whether the previous agent process ran the proxy. Without it, only a server's
/// range of cluster IPs shows that.
const MODE_FILE: &str = "uses-proxy";

/// What the routing of Services needs from the agent.
pub(crate) struct ServiceNetworkConfig {
    pub(crate) networks: NetworkManager,
    pub(crate) servers: SharedServerList,
    pub(crate) listeners: ListenerSettings,
    pub(crate) pki_dir: PathBuf,
    pub(crate) agent: AgentRegistration,
    /// The address on which the agent's own API listens.
    pub(crate) listen_ip: IpAddr,
    pub(crate) starting: StartingSockets,
    /// The command that starts the standby, if there is to be one.
    pub(crate) standby: Vec<String>,
}

impl ServiceNetwork {
    /// Serves Services until it is dropped. Returns only if a part has stopped.
    pub(crate) async fn run(
        self: Arc<Self>,
        client: kube::Client,
        mut config: ServiceNetworkConfig,
    ) {
        let _first = self.servers.set(config.servers.clone());
        let routes = &self.routes;
        let mut parts = JoinSet::new();
        // DNS and the proxy start before the first request, since they also work without servers.
        let dns_port = match self.start_listeners(&client, &mut config, &mut parts) {
            Ok(port) => port,
            Err(error) => return warn!(%error, "cannot start DNS and the Ingress"),
        };
        let listen = |is_proxy: bool| {
            let options = ServiceProxyOptions {
                node_port_ip: config.listen_ip,
            };
            let routes = routes.clone();
            let client = client.clone();
            let listeners = tokio::spawn(if is_proxy {
                stoa_services::run_proxy(routes, client, options)
            } else {
                stoa_services::run_health_checks(routes, client, options).boxed()
            });
            (is_proxy, AbortOnDropHandle::new(listeners))
        };
        let mode_file = config.listeners.dir.join(MODE_FILE);
        let last_mode = dns_port.map_or(Some(true), |_| read_mode(&mode_file));
        let early = last_mode.map(listen);
        let range = self.fetch_range(&client).await;
        let address = config.agent.address;
        address.wait_until_known().await;
        let table = dns_port.and_then(|dns_port| {
            let host = ServiceHost {
                range,
                node_ip: node_ip(&address),
                addresses: Default::default(),
                dns_port,
            };
            let events = ServiceEventRecorder::spawn(routes.clone(), client.clone());
            open_table(config.networks, host, events)
        });
        // The rules of a rootless agent serve only its Pods.
        let is_proxy = table.is_none() || rootless::host().is_some();
        let early = early.filter(|(was_proxy, _)| *was_proxy == is_proxy);
        let (_, listeners) = early.unwrap_or_else(|| listen(is_proxy));
        parts.spawn(listeners.map(drop));
        spawn_blocking(move || write_mode(&mode_file, is_proxy));
        let ports = self
            .clone()
            .report_ports_in_use(client.clone(), config.agent.name, is_proxy);
        parts.spawn(ports);
        let (programmed, reported) = watch::channel(0);
        parts.spawn(self.clone().report_revisions(reported));
        parts.spawn(
            self.clone()
                .follow_routes(table, range, address, programmed),
        );
        parts.join_next().await;
    }

    /// Returns the port of DNS, if this agent serves it.
    fn start_listeners(
        self: &Arc<Self>,
        client: &kube::Client,
        config: &mut ServiceNetworkConfig,
        parts: &mut JoinSet<()>,
    ) -> io::Result<Option<u16>> {
        let mut starting = std::mem::take(&mut config.starting);
        let settings = &config.listeners;
        let sockets = &mut starting.sockets;
        if sockets.dns.is_none() && can_program_nftables() {
            sockets.dns = bind_dns(&settings.dir);
        }
        if starting.predecessor.is_some() {
            self.routes
                .delay_listeners(PREDECESSOR_WAIT_MAX, sockets.has_ingress());
        } else if sockets.has_ingress() {
            // The saved access rules may be outdated, so they apply only if no server responds.
            self.routes.delay_listeners(START_DELAY_MAX, true);
        }
        let networks = config.networks.clone();
        settings.spawn(
            (&self.routes, client),
            sockets,
            move |address| networks.task_at(address),
            parts,
        )?;
        let dns = sockets
            .dns
            .as_ref()
            .map(|(udp, _)| udp.local_addr())
            .transpose()?;
        let standby = StandbyConfig {
            name: config.agent.name.clone(),
            data_dir: std::path::absolute(&settings.dir)?,
            pki_dir: std::path::absolute(&config.pki_dir)?,
            servers: config.agent.address.configured.clone(),
            ingress: settings.ingress.clone(),
            dns: settings.dns.clone(),
        };
        let takeover = self
            .clone()
            .take_over(starting, config.standby.clone(), standby);
        parts.spawn(takeover.then(|()| std::future::pending()));
        Ok(dns.map(|address| address.port()))
    }

    /// Retries until a server has the range of cluster IPs.
    async fn fetch_range(&self, client: &kube::Client) -> Subnet {
        let ranges = Api::<ServiceCIDR>::all(client.clone());
        let mut backoff = Backoff::exponential(50, 5_000);
        let mut missing_since = None;
        loop {
            let is_unavailable = match ranges.get("kubernetes").await {
                Ok(found) => {
                    let cidrs = found.spec.and_then(|spec| spec.cidrs).unwrap_or_default();
                    match cidrs.iter().find_map(|cidr| cidr.parse().ok()) {
                        Some(range) => return range,
                        None => true,
                    }
                }
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    missing_since.get_or_insert_with(Instant::now).elapsed() > RANGE_TIMEOUT
                }
                Err(kube::Error::Api(status)) if status.code == 403 => {
                    warn!("cannot read the range of cluster IPs: {}", status.message);
                    false
                }
                Err(error) => {
                    debug!(error = %error_chain(&error), "cannot read the range of cluster IPs");
                    false
                }
            };
            if is_unavailable {
                self.mode.send_replace(ServiceMode::Unavailable);
            }
            backoff.sleep().await;
        }
    }

    /// Leaves the rules of the previous agent process alone until the routes are complete.
    async fn follow_routes(
        self: Arc<Self>,
        table: Option<ServiceTable>,
        range: Subnet,
        address: AddressTracker,
        programmed: watch::Sender<u64>,
    ) {
        let mut changes = self.routes.subscribe();
        let first = changes.next().await;
        let has_table = table.is_some();
        let damage = table.as_ref().map(ServiceTable::damage).unwrap_or_default();
        // Nothing else writes the table before the mode is set.
        *lock(&self.table) = table;
        self.apply(first, has_table, &programmed).await;
        let mode = if has_table {
            ServiceMode::Rules(range)
        } else {
            ServiceMode::Proxy
        };
        self.mode.send_replace(mode);
        info!(%range, by = if has_table { "nftables" } else { "proxy" }, "routing Services");
        let mut repairs = interval(REPAIR_INTERVAL);
        repairs.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                next = changes.next() => self.apply(next, has_table, &programmed).await,
                () = damage.notified() => self.with_table(ServiceTable::rewrite).await,
                _ = repairs.tick(), if has_table => {
                    let ip = node_ip(&address);
                    self.with_table(move |table| table.repair(ip)).await;
                    publish(self.stats().map(|stats| stats.revision), &programmed);
                }
            }
        }
    }

    async fn apply(&self, changes: RouteChanges, has_table: bool, programmed: &watch::Sender<u64>) {
        let RouteChanges { ports, revision } = changes;
        self.endpoints
            .send_modify(|all| all.update(&ports, revision, clock::now_ms()));
        if !has_table {
            return publish(Some(revision), programmed);
        }
        self.with_table(move |table| table.apply(ports, revision))
            .await;
        publish(self.stats().map(|stats| stats.revision), programmed);
    }

    /// Reports a revision once the proxy and the Ingress have finished with its removed endpoints.
    async fn report_revisions(self: Arc<Self>, mut programmed: watch::Receiver<u64>) {
        while programmed.changed().await.is_ok() {
            let revision = *programmed.borrow_and_update();
            let _still_busy = timeout(DRAIN_TIMEOUT, self.routes.drained()).await;
            self.exchange.set_own(revision);
        }
    }
}

fn read_mode(file: &Path) -> Option<bool> {
    std::fs::read_to_string(file).ok()?.parse().ok()
}

fn write_mode(file: &Path, is_proxy: bool) {
    if let Err(error) = write_marker(file, &is_proxy.to_string()) {
        warn!(%error, "cannot write {}", file.display());
    }
}

fn publish(revision: Option<u64>, programmed: &watch::Sender<u64>) {
    if let Some(revision) = revision.filter(|new| *new != *programmed.borrow()) {
        programmed.send_replace(revision);
    }
}

/// Returns `None` if the proxy must serve the range.
fn open_table(
    networks: NetworkManager,
    host: ServiceHost,
    events: ServiceEventRecorder,
) -> Option<ServiceTable> {
    if host.range.network().is_loopback() && rootless::host().is_none() {
        return None;
    }
    let opened = ServiceTable::new(networks, host, events);
    opened
        .inspect_err(|error| warn!(%error, "cannot use nftables for Services; using the proxy"))
        .ok()
}

fn node_ip(address: &AddressTracker) -> Ipv4Addr {
    match address.ip() {
        Some(IpAddr::V4(ip)) => ip,
        Some(IpAddr::V6(_)) | None => Ipv4Addr::UNSPECIFIED,
    }
}
