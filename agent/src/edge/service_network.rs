//! Services on this agent: runs the watches, the rules or the proxy, DNS and the Ingress, and gives
//! runs what they need to use Services and to leave them.

mod handover;
pub(crate) mod listeners;
mod ports_in_use;
mod programming;
mod stop_delay;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use stoa_client::SharedServerList;
use stoa_client::edge::join::server_host_port;
use stoa_network::dns::ClusterDns;
use stoa_network::edge::prohibit_range;
use stoa_network::edge::service_table::{ServiceTable, ServiceTableStats};
use stoa_network::local_endpoints::LocalEndpoints;
use stoa_network::service_env::service_variables;
use stoa_network::subnet::Subnet;
use stoa_runtime::RunSpec;
use stoa_runtime::container_spec::{NetworkMode, RunContainer};
use stoa_runtime::edge::kernel::rootless::{self, spawn_in_bridge_namespace};
use stoa_services::{ServicePortSpec, ServiceProtocol, ServicesHandle};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

pub(crate) use self::handover::StartingSockets;
pub(crate) use self::programming::ServiceNetworkConfig;
use super::standby::StandbyLink;
use super::sync::routing::RoutingExchange;

/// How long the start of a run waits for the first list of Services.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// The numbers of the API's and the DNS's addresses in the range of cluster IPs.
const API_OFFSET: u32 = 1;
const DNS_OFFSET: u32 = 10;

/// How this agent routes Services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ServiceMode {
    /// The agent has not listed the Services yet.
    Starting,
    /// The host is borrowed, or the cluster has no IPv4 range of cluster IPs.
    #[default]
    Unavailable,
    Proxy,
    /// By nftables, for this range of cluster IPs.
    Rules(Subnet),
}

/// The state that the routing of Services shares with the rest of the agent.
pub(crate) struct ServiceNetwork {
    pub(crate) routes: ServicesHandle,
    mode: watch::Sender<ServiceMode>,
    servers: OnceLock<SharedServerList>,
    /// Set in the mode `Rules`, until the agent removes the table.
    table: Arc<Mutex<Option<ServiceTable>>>,
    /// A copy that can be read while the table is being written.
    stats: Mutex<Option<ServiceTableStats>>,
    endpoints: watch::Sender<LocalEndpoints>,
    pub(crate) exchange: Arc<RoutingExchange>,
    standby: Mutex<Option<StandbyLink>>,
}

impl fmt::Debug for ServiceNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceNetwork").finish_non_exhaustive()
    }
}

/// Has no Services, and waits for none.
impl Default for ServiceNetwork {
    fn default() -> Self {
        Self {
            routes: ServicesHandle::new(""),
            mode: watch::Sender::default(),
            servers: OnceLock::new(),
            table: Arc::default(),
            stats: Mutex::default(),
            endpoints: watch::Sender::default(),
            exchange: Arc::default(),
            standby: Mutex::default(),
        }
    }
}

impl ServiceNetwork {
    /// Returns the state of the agent `node`, before [`Self::run`] has started.
    pub(crate) fn new(node: &str) -> Self {
        Self {
            routes: ServicesHandle::new(node),
            mode: watch::Sender::new(ServiceMode::Starting),
            ..Self::default()
        }
    }

    /// Waits until a run whose network exists can use Services. Returns the cluster's DNS for a run
    /// in `namespace`, if this agent can lead that run to it.
    pub(crate) async fn admit_run(
        &self,
        namespace: &str,
        network: &NetworkMode,
    ) -> Option<ClusterDns> {
        let mut mode = self.mode.subscribe();
        let listed = mode.wait_for(|mode| *mode != ServiceMode::Starting);
        let mode = *timeout(LIST_TIMEOUT, listed).await.ok()?.ok()?;
        let ServiceMode::Rules(range) = mode else {
            return None;
        };
        self.with_table(ServiceTable::refresh).await;
        has_rules(network).then(|| ClusterDns {
            server: range.address_at(DNS_OFFSET),
            namespace: namespace.to_owned(),
        })
    }

    /// Makes the cluster IPs unreachable from a run's network namespace. Call it after
    /// [`Self::admit_run`].
    pub(crate) async fn exclude_run(&self, namespace: PathBuf) -> io::Result<()> {
        let range = match *self.mode.borrow() {
            ServiceMode::Rules(range) => range,
            ServiceMode::Starting => return Err(io::Error::other("their range is not known yet")),
            // Only the host's own network has cluster IPs.
            ServiceMode::Unavailable | ServiceMode::Proxy => return Ok(()),
        };
        tokio::task::spawn_blocking(move || prohibit_range(&namespace, range)).await?
    }

    /// Returns the variables that describe Services to a container of a Pod.
    pub(crate) fn variables(
        &self,
        spec: &RunSpec,
        container: &RunContainer,
    ) -> BTreeMap<String, String> {
        let network = spec
            .container_spec
            .as_ref()
            .map_or(&NetworkMode::Host, |run| &run.network);
        let is_host_process = container.spec.image.is_none() && *network == NetworkMode::Host;
        let uses_rules = has_rules(network) && !is_host_process;
        let mut env = self.api_variables(uses_rules);
        if spec.pod().is_some_and(|pod| !pod.no_service_links) {
            let all = self.routes.namespace_services(&spec.namespace);
            let is_api = |name: &str| spec.namespace == "default" && name == "kubernetes";
            for link in all.iter().filter(|link| !is_api(&link.name)) {
                let host = link.cluster_ip.to_string();
                env.extend(service_variables(&link.name, &host, &link.ports));
            }
        }
        env
    }

    /// A process of the host gets the address of the agent's server, which needs no rules.
    fn api_variables(&self, uses_rules: bool) -> BTreeMap<String, String> {
        let mode = *self.mode.borrow();
        let address = if uses_rules && let ServiceMode::Rules(range) = mode {
            format!("{}:443", range.address_at(API_OFFSET))
        } else {
            let server = self.servers.get().map(|servers| servers.current().url);
            server.map(|url| server_host_port(&url)).unwrap_or_default()
        };
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let https = port.parse().ok().map(|port| ServicePortSpec {
            name: "https".to_owned(),
            protocol: ServiceProtocol::Tcp,
            port,
            node_port: None,
        });
        service_variables(
            "kubernetes",
            host.trim_matches(['[', ']']),
            https.as_slice(),
        )
    }

    /// Returns the state of the rules, if this agent writes any.
    pub(crate) fn stats(&self) -> Option<ServiceTableStats> {
        *lock(&self.stats)
    }

    /// Removes the rules permanently, because the agent stops together with its tasks.
    pub(crate) async fn remove_rules(&self) {
        let table = self.table.clone();
        let removed = spawn_in_bridge_namespace(move || {
            lock(&table).take().map_or(Ok(()), |mut it| it.remove())
        });
        if let Err(error) = removed.await.map_err(io::Error::other).flatten() {
            warn!(%error, "cannot remove the nftables table of Services");
        }
    }

    /// Works on the table, if there is one, on the blocking thread pool.
    async fn with_table(&self, work: impl FnOnce(&mut ServiceTable) + Send + 'static) {
        let table = self.table.clone();
        let done = spawn_in_bridge_namespace(move || {
            let mut table = lock(&table);
            Ok(table.as_mut().map(|table| {
                work(table);
                table.stats
            }))
        });
        if let Ok(Ok(stats)) = done.await {
            *lock(&self.stats) = stats;
        }
    }
}

/// The rules of a rootless agent do not apply to the host's network.
fn has_rules(network: &NetworkMode) -> bool {
    *network != NetworkMode::Host || rootless::host().is_none()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
