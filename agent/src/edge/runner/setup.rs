//! Host-dependent setup of the agent's components at startup.

use std::io;

use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tracing::warn;

use super::{AgentRunError, Service};
use crate::disk_space::DiskThreshold;
use crate::edge::kernel::clock;
use crate::edge::prepare::{PreparerConfig, RunPreparer};
use crate::edge::process::cgroup::{self, Cgroups};
use crate::edge::sync::register::AgentRegistration;
use crate::edge::volume::LazyClient;
use crate::executor::LocalAgentInfo;
use crate::network::NetworkOptions;
use crate::task::{CgroupVersion, Event};

impl Service {
    /// Creates the preparer, which provides runs with images, volumes and networks.
    pub(super) fn open_preparer(
        &self,
        events: &mpsc::Sender<Event>,
        client: &LazyClient,
    ) -> Result<RunPreparer, AgentRunError> {
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        let config = PreparerConfig {
            min_free: DiskThreshold::from_bytes(self.options.keep_free_bytes),
            registries: self.options.registries.clone(),
            networks: NetworkOptions {
                executor_port: Some(self.endpoint.port),
                ..self.options.networks.clone()
            },
            address: host.trim_matches(['[', ']']).to_owned(),
            allocatable: self.resources.clone(),
            client: client.clone(),
        };
        RunPreparer::open(self.data_dir.clone(), events.clone(), config)
            .map_err(AgentRunError::Recover)
    }

    pub(super) fn open_cgroups(&self) -> Cgroups {
        // Mount paths are not necessarily valid UTF-8.
        let mounts = std::fs::read("/proc/self/mounts").unwrap_or_default();
        let mounts = String::from_utf8_lossy(&mounts);
        // The cgroup name includes a hash of the data directory's path, because agents of different
        // clusters may run on one host under the same name.
        let root = self.data_dir.root().as_os_str().as_encoded_bytes();
        let name = format!(
            "{}.{}",
            self.options.name,
            &format!("{:x}", Sha256::digest(root))[..8]
        );
        let mut mounts = cgroup::parse_mounts(&mounts);
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let has_root = !self.options.cgroup_root.as_os_str().is_empty();
        for mount in &mut mounts {
            if mount.hierarchy == CgroupVersion::V2 && !has_root {
                mount.path.push(cgroup::delegation::delegated_subtree(&own));
            }
            mount.path.push(&self.options.cgroup_root);
        }
        let cgroups = Cgroups::open(&mounts, &name);
        for line in &cgroups.not_enforced {
            warn!("not enforced on this host: {line}");
        }
        cgroups
    }

    /// Returns what the agent reports about itself.
    pub(super) fn registration(
        &self,
        not_enforced: Vec<String>,
    ) -> Result<AgentRegistration, AgentRunError> {
        Ok(AgentRegistration {
            name: self.options.name.clone(),
            attributes: self.options.attributes.clone(),
            reserved: self.options.reserved.clone(),
            resources: self.resources.clone(),
            address: self.address.clone(),
            server: self.options.servers.first().cloned().unwrap_or_default(),
            boot_id: clock::uuid().map_err(AgentRunError::Recover)?,
            not_enforced,
        })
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
