//! The settings in which scenarios differ.

use super::{AGENTS, SERVERS};

/// What a scenario changes in the cluster's setup.
#[derive(Clone, Copy, Debug)]
pub(in crate::multi_host) struct ClusterSettings {
    /// The number of hosts, `m1` and so on.
    pub(in crate::multi_host) hosts: usize,
    /// The servers that form the cluster.
    pub(in crate::multi_host) servers: &'static [&'static str],
    /// The agents that start with them.
    pub(in crate::multi_host) agents: &'static [&'static str],
    /// The servers' `--agent-timeout`, unless it is the default.
    pub(in crate::multi_host) agent_timeout: Option<&'static str>,
    /// The agents' `--heartbeat`, unless it is the default. Several must fit in the timeout.
    pub(in crate::multi_host) heartbeat: Option<&'static str>,
    /// The resources that each agent advertises, regardless of the host's.
    pub(in crate::multi_host) resources: &'static str,
    pub(in crate::multi_host) server_flags: &'static [&'static str],
    pub(in crate::multi_host) agent_flags: &'static [&'static str],
    /// The size of a file system of its own for each agent, as `mkfs.ext4` takes it.
    pub(in crate::multi_host) agent_disk: Option<&'static str>,
}

impl ClusterSettings {
    /// With a short agent timeout, so that scenarios need not wait for the default of 75 s.
    pub(in crate::multi_host) const DEFAULT: Self = Self {
        hosts: 5,
        servers: &SERVERS,
        agents: &AGENTS,
        agent_timeout: Some("5s"),
        heartbeat: Some("1s"),
        resources: "cpus=8;mem=8Gi;disk=8Gi;ports=[31000-32000]",
        server_flags: &[],
        agent_flags: &[],
        agent_disk: None,
    };

    pub(super) fn host_names(&self) -> impl Iterator<Item = String> + use<> {
        (1..=self.hosts).map(|number| format!("m{number}"))
    }
}
