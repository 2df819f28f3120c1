//! Configuration of a test cluster.

use std::path::{Path, PathBuf};

/// The size and flags of a test cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterConfig {
    /// Number of servers, `s1`..
    pub replicas: usize,
    /// Number of agents, `a1`..
    pub agents: usize,
    /// Whether servers also listen for frameworks of Apache Mesos.
    pub mesos: bool,
    /// Flags of every server.
    pub server_flags: Vec<String>,
    /// Flags of every agent.
    pub agent_flags: Vec<String>,
    /// The `stoa` binary to run. By default it is located automatically.
    pub stoa: Option<PathBuf>,
}

impl ClusterConfig {
    /// Creates a configuration with default flags.
    #[must_use]
    pub fn new(replicas: usize, agents: usize) -> Self {
        Self {
            replicas,
            agents,
            ..Self::default()
        }
    }

    /// Enables the Mesos listener on every server.
    #[must_use]
    pub const fn with_mesos(mut self) -> Self {
        self.mesos = true;
        self
    }

    /// Lengthens the election timeout, so that a busy host causes no election. A leader whose
    /// process ends is still replaced at once.
    #[must_use]
    pub fn with_stable_leader(self) -> Self {
        self.server_flags(&["--election", "3s", "--heartbeat", "300ms"])
    }

    /// Sets the `stoa` binary.
    #[must_use]
    pub fn with_binary(mut self, program: &Path) -> Self {
        self.stoa = Some(program.to_owned());
        self
    }

    /// Adds flags to every server.
    #[must_use]
    pub fn server_flags(mut self, flags: &[&str]) -> Self {
        self.server_flags
            .extend(flags.iter().map(|&f| f.to_owned()));
        self
    }

    /// Adds flags to every agent.
    #[must_use]
    pub fn agent_flags(mut self, flags: &[&str]) -> Self {
        self.agent_flags.extend(flags.iter().map(|&f| f.to_owned()));
        self
    }

    /// Sets the resources that every agent advertises, regardless of the host's.
    #[must_use]
    pub fn resources(self, resources: &str) -> Self {
        self.agent_flags(&["--resources", resources])
    }
}
