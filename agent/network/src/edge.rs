//! Container networking: network namespaces, the agent's bridges with published ports, the cluster
//! network, NetworkPolicies, and CNI plugins.
//!
//! A run's network is recorded on disk before any part of it is created, so that
//! [`NetworkManager::release`] can clean up after an agent crash. Namespaces, veth pairs and
//! published ports outlive the agent.
#![allow(
    clippy::disallowed_methods,
    reason = "the I/O layer reads the clock and spawns processes"
)]

pub mod agent_condition;
mod bridge;
mod bridges;
mod cluster;
mod degraded;
mod etc_files;
mod firewall;
mod flows;
pub mod host;
mod loopback_forwards;
mod mac;
mod mirror;
mod monitor;
mod namespace;
mod network_dir;
pub use self::namespace::prohibit_range;
pub use self::network_dir::recorded_addresses;
pub mod peer_probe;
mod peer_routes;
mod plugins;
mod policies;
mod ports;
pub mod problem;
mod reconcile;
mod reuse;
mod saved_tables;
pub mod service_table;
mod socket;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::core::v1::ContainerPort;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::{NetworkMode, RunContainers, RunNetwork};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::rootless::spawn_in_bridge_namespace;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::sync::Notify;

use tokio::time::sleep;
use tracing::{Instrument, warn};

use self::bridges::AgentBridges;
use self::etc_files::EtcFiles;
use self::firewall::HostFirewall;
use self::network_dir::NetworkDir;
use self::plugins::CniAttachment;
use self::reuse::IdleNetworks;
use crate::dns::Dns;
use crate::port::{PublishedPort, published_ports};
use crate::{NetworkOptions, NetworkRecord, cni};

/// Interval between scans for leaked networks of finished runs.
const GC_INTERVAL: Duration = Duration::from_secs(600);

/// Creates and tears down the networks of this agent's runs.
#[derive(Clone, Debug)]
pub struct NetworkManager {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    data_dir: Arc<AgentDataDir>,
    options: NetworkOptions,
    bridges: AgentBridges,
    /// `None` without root, and once the agent has removed its networks.
    firewall: Mutex<Option<HostFirewall>>,
    /// Notified when another program has changed the table of Services.
    service_damage: Arc<Notify>,
    /// Serializes network setup and teardown per run ID.
    locks: KeyedMutex<()>,
    idle: IdleNetworks,
}

impl NetworkManager {
    /// Opens a data directory to manage its networks without running an agent.
    ///
    /// # Errors
    /// The directory is unusable or locked by an agent.
    pub fn standalone(root: &Path, options: NetworkOptions) -> io::Result<Self> {
        Self::recover(Arc::new(AgentDataDir::open(root)?), options, false)
    }

    /// Recovers the networks created before the agent restarted.
    pub fn open(data_dir: Arc<AgentDataDir>, options: NetworkOptions) -> io::Result<Self> {
        Self::recover(data_dir, options, rustix::process::geteuid().is_root())
    }

    fn recover(
        data_dir: Arc<AgentDataDir>,
        options: NetworkOptions,
        joins_cluster: bool,
    ) -> io::Result<Self> {
        let bridges = AgentBridges::recover(&data_dir.networks(), &options, joins_cluster)?;
        let firewall = HostFirewall::new(bridges.owner, options.edits_firewall);
        let inner = Inner {
            bridges,
            firewall: Mutex::new(joins_cluster.then_some(firewall)),
            service_damage: Arc::default(),
            data_dir,
            options,
            locks: KeyedMutex::default(),
            idle: IdleNetworks::default(),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Creates a run's network before its first process starts. Setup completes even if the future
    /// is dropped, because [`Self::release`] could miss parts of a half-created network.
    ///
    /// # Errors
    /// The host lacks a feature or the task's spec is invalid. Nothing is left behind.
    pub async fn attach(
        &self,
        id: &RunId,
        pod: &RunContainers,
        ports: &[ContainerPort],
    ) -> Result<RunNetwork, String> {
        let guard = self.inner.locks.lock(&id.to_string()).await;
        let this = self.clone();
        let id = id.clone();
        let pod = pod.clone();
        let ports = ports.to_vec();
        let set_up = async move {
            let _guard = guard;
            this.set_up(&id, &pod, &ports).await
        };
        let created = tokio::spawn(set_up.in_current_span()).await;
        created.map_err(|panic| format!("the agent cannot create the task's network: {panic}"))?
    }

    /// Whether the agent has the condition `NetworkUnavailable`.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.inner.bridges.cluster.is_unavailable()
    }

    /// Writes the `/etc` files of a run on the host network, and returns them by their path in the
    /// run. Returns none if the run uses the host's files. [`Self::release`] removes them.
    pub async fn write_host_network_files(
        &self,
        id: &RunId,
        run: &RunContainers,
    ) -> Result<BTreeMap<String, PathBuf>, String> {
        if !etc_files::needs_host_network_files(run) {
            return Ok(BTreeMap::new());
        }
        let dir = self.inner.network_dir(id);
        let run = run.clone();
        let written = self.blocking(move |_| etc_files::write_for_host_network(&dir, &run));
        written
            .await
            .map_err(|e| format!("cannot write the task's /etc/hosts and /etc/resolv.conf: {e}"))
    }

    async fn set_up(
        &self,
        id: &RunId,
        pod: &RunContainers,
        ports: &[ContainerPort],
    ) -> Result<RunNetwork, String> {
        if self.inner.network_dir(id).0.exists() {
            let removed = self.remove(id).await;
            removed.map_err(|e| format!("cannot clean up the task's previous network: {e}"))?;
        }
        let attached = match &pod.network {
            NetworkMode::Host => {
                Err("a task on the host network does not need its own network".to_owned())
            }
            NetworkMode::None => self.attach_isolated(id, pod).await,
            NetworkMode::Bridge => self.attach_bridge(id, pod, published_ports(ports)?).await,
            NetworkMode::Cni(name) => {
                self.attach_cni(id, pod, name, &published_ports(ports)?)
                    .await
            }
        };
        if attached.is_err()
            && let Err(error) = self.remove(id).await
        {
            warn!(%error, run = %id, "cannot clean up a partially created network");
        }
        attached
    }

    /// Tears down the network of a finished run. Idempotent, and safe for runs that never had a
    /// network.
    ///
    /// # Errors
    /// Teardown is incomplete. A retry may finish it.
    pub async fn release(&self, id: &RunId) -> io::Result<()> {
        let _guard = self.inner.locks.lock(&id.to_string()).await;
        self.remove(id).await
    }

    /// Removes the records of bridge addresses after a reboot. Other runs may get those addresses,
    /// so the next agent process would find two runs with the same one.
    pub fn remove_lease_records(&self) -> io::Result<()> {
        for id in self.inner.list_runs()? {
            let dir = self.inner.network_dir(&id);
            if matches!(dir.read()?, Some(NetworkRecord::Bridged { .. })) {
                std::fs::remove_file(dir.record_path())?;
            }
        }
        Ok(())
    }

    /// Tears down the networks of all runs. None of them may have a process.
    pub async fn release_all(&self) {
        for id in self.blocking(Inner::list_runs).await.unwrap_or_default() {
            if let Err(error) = self.release(&id).await {
                warn!(run = %id, %error, "cannot tear down the run's network");
            }
        }
        if let Err(error) = self.blocking(|inner| inner.bridges.cluster.remove()).await {
            warn!(%error, "cannot remove the bridge");
        }
        if let Err(error) = self.blocking(Inner::close_firewall).await {
            warn!(%error, "cannot remove the agent's rules from the host's firewall");
        }
    }

    async fn remove(&self, id: &RunId) -> io::Result<()> {
        let run = id.clone();
        let record = self.blocking(move |inner| inner.disconnect(&run)).await?;
        if matches!(record, Some(NetworkRecord::Bridged { .. })) {
            self.inner.bridges.cluster.remove_if_idle().await;
        }
        let dir = self.inner.network_dir(id);
        if let Some(record) = &record {
            plugins::delete_recorded(&self.inner.options, id, &dir, record).await?;
        }
        self.blocking(move |_| dir.remove()).await
    }

    /// Periodically releases the networks of finished runs, and never returns. A crash or a failed
    /// teardown can leak such networks. The first pass also runs CNI CHECK on the networks of
    /// unfinished runs.
    pub async fn collect_garbage(&self) {
        let mut is_first = true;
        loop {
            self.collect_once(is_first).await;
            is_first = false;
            sleep(GC_INTERVAL).await;
        }
    }

    async fn collect_once(&self, run_cni_check: bool) {
        let runs = self.blocking(Inner::list_runs).await;
        for id in runs.unwrap_or_default() {
            let run = id.clone();
            let result = if self
                .blocking(move |inner| inner.is_finished(&run))
                .await
                .is_ok_and(|over| over)
            {
                self.release(&id).await.map_err(|e| e.to_string())
            } else if run_cni_check {
                self.check(&id).await
            } else {
                Ok(())
            };
            if let Err(error) = result {
                warn!(%error, run = %id, "cleanup or CNI CHECK of a task's network failed");
            }
        }
    }

    async fn check(&self, id: &RunId) -> Result<(), String> {
        let dir = self.inner.network_dir(id);
        let reading = dir.clone();
        let record = self.blocking(move |_| reading.read()).await;
        let Ok(Some(NetworkRecord::Cni {
            chain,
            ports,
            result: Some(result),
        })) = record
        else {
            return Ok(());
        };
        let attachment = CniAttachment {
            options: &self.inner.options,
            chain: &chain,
            ports: &ports,
            id,
            dir: &dir,
        };
        attachment.check(&result).await
    }

    async fn attach_isolated(&self, id: &RunId, pod: &RunContainers) -> Result<RunNetwork, String> {
        let dir = self.inner.network_dir(id);
        let files = EtcFiles::new(id, pod);
        let created = self.blocking(move |_| {
            dir.write(&NetworkRecord::LoopbackOnly)?;
            namespace::create(&dir.namespace(), |_handles| Ok(()))?;
            files.write(&dir, None, &Dns::default())
        });
        created
            .await
            .map_err(|e| setup_error("create a network namespace", &e))
    }

    async fn attach_cni(
        &self,
        id: &RunId,
        pod: &RunContainers,
        name: &str,
        ports: &[PublishedPort],
    ) -> Result<RunNetwork, String> {
        let wanted = name.to_owned();
        let found = self.blocking(move |inner| Ok(plugins::find(&inner.options, &wanted)));
        let chain = found.await.map_err(|e| e.to_string()).flatten()?;
        if !ports.is_empty() && !chain.supports_port_mappings() {
            return Err(format!(
                "the network {name} cannot publish ports: none of its plugins has the capability portMappings"
            ));
        }
        let dir = self.inner.network_dir(id);
        let record = |result| NetworkRecord::Cni {
            chain: chain.clone(),
            ports: ports.to_vec(),
            result,
        };
        let making = dir.clone();
        let started = record(None);
        let created = self.blocking(move |_| {
            making.write(&started)?;
            namespace::create(&making.namespace(), |_handles| Ok(()))
        });
        created
            .await
            .map_err(|e| setup_error("create a network namespace", &e))?;
        let attachment = CniAttachment {
            options: &self.inner.options,
            chain: &chain,
            ports,
            id,
            dir: &dir,
        };
        let result = attachment.add().await?;
        let files = EtcFiles::new(id, pod);
        let done = record(Some(result.clone()));
        let written = self.blocking(move |_| {
            dir.write(&done)?;
            files.write(&dir, cni::address(&result), &cni::dns(&result))
        });
        written
            .await
            .map_err(|e| setup_error("write the task's files", &e))
    }

    /// Runs blocking work on the blocking thread pool.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let inner = Arc::clone(&self.inner);
        let done = spawn_in_bridge_namespace(move || work(&inner)).await;
        done.map_err(io::Error::other).flatten()
    }
}

impl Inner {
    fn network_dir(&self, id: &RunId) -> NetworkDir {
        NetworkDir(self.data_dir.networks().join(id.to_string()))
    }

    /// Lists the runs that have a network.
    fn list_runs(&self) -> io::Result<Vec<RunId>> {
        network_dir::list_runs(&self.data_dir.networks())
    }

    fn is_finished(&self, id: &RunId) -> io::Result<bool> {
        let run = self.data_dir.run(id);
        Ok(!run.path().exists() || run.exit()?.is_some())
    }

    /// Disconnects a run from the bridge, if it is connected. Returns its network record.
    fn disconnect(&self, id: &RunId) -> io::Result<Option<NetworkRecord>> {
        let record = self.network_dir(id).read()?;
        self.bridges.disconnect(id)?;
        Ok(record)
    }
}

/// Formats a network setup error, with a hint for common causes.
fn setup_error(what: &str, error: &io::Error) -> String {
    let hint = if error.kind() == ErrorKind::PermissionDenied {
        ". The agent must run as root for this; tasks with the network Host do not need it"
    } else if error.kind() == ErrorKind::Unsupported {
        ". The host's kernel does not support this; tasks with the network Host do not need it"
    } else if error.kind() == ErrorKind::StorageFull {
        ". If the disk has space, the host has reached user.max_net_namespaces or fs.mount-max"
    } else {
        ""
    };
    format!("cannot {what}: {error}{hint}")
}
