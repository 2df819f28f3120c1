//! Host-dependent setup of the agent's components at startup.

use std::io;

use std::path::Path;
use std::sync::Arc;

use stoa_client::SharedServerList;
use stoa_manifests::resources::{DISK, GPUS, Resources};
use stoa_network::NetworkOptions;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::{clock, host};
use stoa_runtime::edge::process::cgroup;
use stoa_runtime::edge::process::cgroup::Cgroups;
use stoa_runtime::edge::process::cgroup::allocatable::AllocatableLimits;
use stoa_runtime::{CgroupVersion, detect};

use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tracing::warn;

use super::{AgentRunError, AgentStartError, Service};
use crate::edge::disk_monitor::disk_offer;
use crate::edge::event_writer::PodEventWriter;
use crate::edge::http::metrics::{self, AgentMetricsState};
use crate::edge::migrations::{self, AgentMigrationError};
use crate::edge::prepare::{PreparerConfig, RunPreparer};
use crate::edge::pressure::{HostSize, PressureMonitor, RunEvictor};
use crate::edge::service_network::StartingSockets;
use crate::edge::service_network::listeners::ListenerSettings;
use crate::edge::service_network::{ServiceNetwork, ServiceNetworkConfig};
use crate::edge::standby::StandbyLink;
use crate::edge::sync::identity::joined_name;
use crate::edge::sync::instance::AgentInstance;
use crate::edge::sync::inventory::RunListQuery;
use crate::edge::sync::register::AgentRegistration;
use crate::edge::volume::LazyClient;
use crate::edge::{gpu, http, streaming};
use crate::executor::LocalAgentInfo;
use crate::options::Options;
use crate::task::Event;

impl Service {
    /// Creates the preparer, which provides runs with images, volumes and networks.
    pub(super) fn open_preparer(
        &self,
        events: &mpsc::Sender<Event>,
        client: &LazyClient,
    ) -> Result<RunPreparer, AgentRunError> {
        let config = PreparerConfig {
            min_free: DiskThreshold::from_bytes(self.options.keep_free_bytes),
            registries: self.options.registries.clone(),
            networks: NetworkOptions {
                executor_port: Some(self.endpoint.port),
                ..self.options.networks.clone()
            },
            address: self.tracker.clone(),
            program: self
                .options
                .supervisor
                .first()
                .map(Into::into)
                .unwrap_or_default(),
            allocatable: self.resources.clone(),
            detects_gpus: self.options.find_gpus
                && self
                    .options
                    .resources
                    .as_ref()
                    .is_none_or(|it| it.get(GPUS).is_zero()),
            client: client.clone(),
            hidden_dir: self.options.hidden_dir.clone(),
            services: Arc::new(if self.options.is_borrowed {
                ServiceNetwork::default()
            } else {
                ServiceNetwork::new(&self.options.name)
            }),
        };
        RunPreparer::open(self.data_dir.clone(), events.clone(), config)
            .map_err(AgentRunError::Recover)
    }

    /// Returns the settings of the routing of Services, which gets the Ingress's listeners.
    pub(super) fn service_network_config(
        &mut self,
        preparer: &RunPreparer,
        servers: &SharedServerList,
        agent: &AgentRegistration,
    ) -> ServiceNetworkConfig {
        ServiceNetworkConfig {
            networks: preparer.networks.clone(),
            servers: servers.clone(),
            listeners: ListenerSettings {
                dir: self.data_dir.root().to_owned(),
                ingress: self.options.ingress.clone(),
                dns: self.options.dns.clone(),
            },
            pki_dir: self.data_dir.pki(),
            agent: agent.clone(),
            listen_ip: self.options.listen.ip(),
            starting: std::mem::take(&mut self.starting),
            standby: if self.options.stops_tasks_on_exit() {
                Vec::new()
            } else {
                self.options.standby.clone()
            },
        }
    }

    /// Returns the routes of the agent's API.
    pub(super) fn api_router(
        &self,
        preparer: &RunPreparer,
        servers: &SharedServerList,
        run_queries: mpsc::Sender<RunListQuery>,
    ) -> axum::Router {
        let metrics_state = AgentMetricsState {
            data_dir: self.data_dir.clone(),
            servers: servers.clone(),
            run_queries,
            services: preparer.services.clone(),
            probe_counts: preparer.probe_counts.clone(),
            claim_usages: preparer.volumes.claim_usages.clone(),
        };
        http::router(self.data_dir.clone())
            .merge(metrics::router(metrics_state))
            .merge(streaming::images::router(preparer.loaded_images.clone()))
            .merge(streaming::volumes::router(
                preparer.volumes.persistent.clone(),
            ))
            .merge(streaming::router(
                self.data_dir.clone(),
                &self.options.supervisor,
                &self.options.name,
                preparer.volumes.claim_usages.clone(),
            ))
    }

    pub(super) fn open_cgroups(&self) -> Cgroups {
        let name = self.options.name.clone() + &cgroup_suffix(self.data_dir.root());
        let mut mounts = cgroup::mounts();
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let has_root = !self.options.cgroup_root.as_os_str().is_empty();
        for mount in &mut mounts {
            if self.options.is_borrowed {
                mount.path = cgroup::delegation::own_cgroup(mount, &own);
            } else if mount.hierarchy == CgroupVersion::V2 && !has_root {
                mount.path.push(cgroup::delegation::delegated_subtree(&own));
            }
            mount.path.push(&self.options.cgroup_root);
        }
        let cgroups = Cgroups::open(&mounts, &name);
        if let Err(error) = cgroups.record(self.data_dir.root()) {
            warn!(%error, "cannot record the agent's cgroups");
        }
        for line in &cgroups.not_enforced {
            warn!("not enforced on this host: {line}");
        }
        cgroups
    }

    /// Limits all runs together, and returns the monitor that evicts runs near those limits.
    pub(super) fn limit_runs(
        &self,
        cgroups: &Cgroups,
        events: &mpsc::Sender<Event>,
        client: &LazyClient,
    ) -> Result<PressureMonitor, AgentRunError> {
        let window = self.options.oversubscription_window;
        if window.is_some() && !cgroups.has_cpu() {
            return Err(AgentRunError::NoIdlePriority);
        }
        let mut limits = AllocatableLimits::new(cgroups, &self.resources);
        if let Err(error) = limits.enforce() {
            warn!(%error, "cannot limit the memory and process ids of all tasks together; retrying");
        }
        Ok(PressureMonitor {
            oversubscription_window: window,
            min_free: DiskThreshold::from_bytes(self.options.keep_free_bytes),
            limits,
            size: HostSize::new(self.options.resources.clone(), &self.resources),
            evictor: Arc::new(RunEvictor {
                data_dir: self.data_dir.clone(),
                events: events.clone(),
                event_writer: PodEventWriter::spawn(client.clone()),
            }),
        })
    }

    /// Returns what the agent reports about itself.
    pub(super) fn registration(&self, not_enforced: Vec<String>) -> AgentRegistration {
        AgentRegistration {
            name: self.options.name.clone(),
            attributes: self.options.attributes.clone(),
            reserved: self.options.reserved.clone(),
            resources: self.resources.clone(),
            address: self.tracker.clone(),
            instance: self.instance.clone(),
            not_enforced,
            is_in_group: Arc::default(),
            ingress_listeners: self.ingress_listeners.clone(),
            kubelet_port: self.kubelet_port.clone(),
            has_network_probes: stoa_network::edge::peer_probe::is_supported(
                &self.options.networks,
            ),
        }
    }

    /// Returns the agent information that is sent to Mesos executors.
    pub(super) fn agent_info(&self) -> io::Result<LocalAgentInfo> {
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        Ok(LocalAgentInfo {
            agent: self.options.name.clone(),
            hostname: host.trim_matches(['[', ']']).to_owned(),
            port: self.endpoint.port,
            resources: self.resources.to_list(),
            attributes: self.options.attributes.clone(),
            instance_id: clock::uuid()?,
            started_s: clock::now_us() / 1_000_000,
            sandboxes_dir: self.data_dir.sandboxes().display().to_string(),
        })
    }
}

/// Locks and migrates the data directory, and reads what the previous agent process has recorded about itself.
pub(super) fn open_data_dir(path: &Path) -> Result<(AgentDataDir, AgentInstance), AgentStartError> {
    let path = path.to_owned();
    let data_dir = match migrations::open(&path) {
        Ok(data_dir) => data_dir,
        Err(AgentMigrationError::Locked) => return Err(AgentStartError::Locked { path }),
        Err(AgentMigrationError::Io(source)) => {
            return Err(AgentStartError::DataDir { path, source });
        }
        Err(source) => return Err(AgentStartError::Migration { path, source }),
    };
    let instance = AgentInstance::open(data_dir.root())
        .map_err(|source| AgentStartError::DataDir { path, source })?;
    Ok((data_dir, instance))
}

/// Returns the end of the name of an agent's cgroups. It is a hash of the data directory's path,
/// because agents of different clusters may run on one host under the same name.
pub(crate) fn cgroup_suffix(data_dir: &Path) -> String {
    let hash = Sha256::digest(data_dir.as_os_str().as_encoded_bytes());
    format!(".{}", &base16ct::lower::encode_string(&hash)[..8])
}

/// Returns what the agent offers when it starts.
pub(super) fn offered_resources(options: &Options, data_dir: &AgentDataDir) -> Resources {
    let found = host::measure(data_dir.root());
    let gpus = gpu::count(options.find_gpus);
    let mut offered = detect::offered_resources(found, gpus, options.resources.as_ref());
    if detects_disk(options) {
        offered.set(DISK, disk_offer::initial_amount(data_dir));
    }
    offered
}

/// Whether the operator has left the amount of disk space to the agent.
pub(super) fn detects_disk(options: &Options) -> bool {
    let mut configured = options.resources.iter().flat_map(|all| all.scalars());
    configured.all(|(name, _)| name != DISK)
}

/// Binds the addresses of the Ingress, unless the standby of the previous agent process has them.
pub(super) async fn bind_ingress(options: &Options) -> Result<StartingSockets, AgentStartError> {
    if let Some(path) = &options.ingress.access_log
        && let Err(error) = stoa_services::open_access_log(path)
    {
        return Err(AgentStartError::Option(format!(
            "cannot open the access log {}: {error}",
            path.display()
        )));
    }
    let addresses = [options.ingress_http, options.ingress_https];
    let dir = options.data_dir.clone();
    let inherit = move || {
        let (predecessor, mut sockets) = StandbyLink::inherit(&dir)?;
        let mut predecessor = Some(predecessor);
        if sockets.keep_only(addresses) {
            predecessor
                .take()
                .into_iter()
                .for_each(StandbyLink::dismiss);
        }
        Some(StartingSockets {
            sockets,
            predecessor,
        })
    };
    let inherited = tokio::task::spawn_blocking(inherit).await.ok().flatten();
    // A dismissed standby closes its listeners a moment after it has responded.
    let tries = if inherited
        .as_ref()
        .is_some_and(|it| it.predecessor.is_none())
    {
        40
    } else {
        0
    };
    let mut starting = inherited.unwrap_or_default();
    for (listener, address) in starting.sockets.ingress.iter_mut().zip(addresses) {
        if listener.is_some() {
            continue;
        }
        let Some(address) = address else {
            continue;
        };

        let mut bound = TcpListener::bind(address).await;
        for _ in 0..tries {
            if bound.is_err() {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                bound = TcpListener::bind(address).await;
            }
        }
        *listener = Some(
            bound
                .and_then(TcpListener::into_std)
                .map_err(|source| AgentStartError::Listen { address, source })?,
        );
    }
    Ok(starting)
}

pub(super) fn validate_options(options: &Options) -> Result<(), AgentStartError> {
    let invalid = |text: &str| Err(AgentStartError::Option(text.to_owned()));
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'.';
    if options.name.is_empty() || options.name.len() > 253 || !options.name.bytes().all(plain) {
        return invalid(
            "an agent's name must be a DNS name: lower-case letters, digits, '-' and '.'",
        );
    }
    if options.supervisor.is_empty() {
        return invalid("no supervisor executable is configured");
    }
    if options.servers.is_empty() {
        return invalid("no server is configured; specify at least one as https://host:port");
    }
    Ok(())
}

/// Rejects a name for which the agent's certificate permits nothing.
pub(super) fn validate_name(options: &Options) -> Result<(), AgentStartError> {
    match joined_name(&options.data_dir) {
        Some(joined) if joined != options.name => Err(AgentStartError::Option(format!(
            "the certificate in {} is that of agent {joined}: start without --name, or join under \
             the new name with another --data-dir",
            options.data_dir.display()
        ))),
        Some(_) | None => Ok(()),
    }
}
