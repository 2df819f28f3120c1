//! The settings in which scenarios differ.

/// What a scenario changes in the cluster's setup.
#[derive(Clone, Copy, Debug)]
pub(in crate::multi_host) struct ClusterSettings {
    /// The servers' `--agent-timeout`.
    pub(in crate::multi_host) agent_timeout: &'static str,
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
        agent_timeout: "5s",
        resources: "cpus=8;mem=8Gi;disk=8Gi;ports=[31000-32000]",
        server_flags: &[],
        agent_flags: &[],
        agent_disk: None,
    };
}
