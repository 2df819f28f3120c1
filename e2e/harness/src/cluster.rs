//! A test cluster of real processes on loopback. Servers and agents are started, killed, stopped,
//! wiped and restarted by name.

mod node;
mod plan;
mod ready;
mod restore;
mod tools;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kube::Client;

use crate::named_processes::NamedProcesses;
use crate::{TestError, TestResult, certificates, connect, host};

pub use plan::ClusterConfig;

use node::{AgentNode, ServerNode};

/// Timeout for a cluster to become ready. It allows for debug binaries on a host that is also
/// compiling.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running test cluster. If dropped without [`TestCluster::finish`], it keeps its files and
/// prints the tails of its logs.
#[derive(Debug)]
pub struct TestCluster {
    binary: PathBuf,
    config: ClusterConfig,
    servers: BTreeMap<String, ServerNode>,
    agents: BTreeMap<String, AgentNode>,
    processes: NamedProcesses,
}

impl TestCluster {
    /// Starts servers `s1`.. and agents `a1`.., and waits until all are ready.
    ///
    /// # Errors
    /// Fails if one of them is not ready in time.
    pub async fn start(config: ClusterConfig) -> TestResult<Self> {
        let processes = NamedProcesses::create("stoa-e2e-")?;
        certificates::shared_ca(&processes.root().join("pki"))?;
        let mut cluster = Self {
            binary: config.stoa.clone().map_or_else(host::stoa_binary, Ok)?,
            servers: node::servers(config.replicas, config.mesos)?,
            config,
            agents: BTreeMap::new(),
            processes,
        };
        for name in cluster.server_names() {
            let args = cluster.servers[&name].initial_member_args(cluster.root(), &cluster.servers);
            cluster.launch(&name, args)?;
        }
        cluster.wait_servers_ready().await?;
        for number in 1..=cluster.config.agents {
            cluster.add_agent(&format!("a{number}"), &[])?;
        }
        cluster.wait_agents_ready().await?;
        Ok(cluster)
    }

    fn launch(&mut self, name: &str, mut args: Vec<std::ffi::OsString>) -> TestResult<()> {
        let extra = if self.servers.contains_key(name) {
            &self.config.server_flags
        } else {
            &self.config.agent_flags
        };
        args.extend(extra.iter().map(Into::into));
        self.processes.launch(name, self.binary.clone(), args)
    }

    /// Starts another agent with extra flags. Use [`TestCluster::wait_agents_ready`] to wait for
    /// it.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn add_agent(&mut self, name: &str, flags: &[&str]) -> TestResult<()> {
        let agent = AgentNode::new(name)?;
        let urls: Vec<_> = self.servers.values().map(ServerNode::url).collect();
        let mut args = agent.args(self.root(), &urls, &self.token("agent")?);
        args.extend(flags.iter().map(Into::into));
        self.agents.insert(name.to_owned(), agent);
        self.launch(name, args)
    }

    /// Starts another server with extra flags, which joins through `url`. Use
    /// [`TestCluster::wait_all_voters`] to wait for it.
    ///
    /// # Errors
    /// Fails if no token can be created, or the process cannot be started.
    pub async fn add_server(&mut self, name: &str, url: &str, flags: &[&str]) -> TestResult<()> {
        let create = ["token", "create", "--role=server", "--pki-dir=pki"];
        let token = self.stoa(&create).await?.ok()?;
        let server = ServerNode::new(name.to_owned(), self.config.mesos)?;
        let mut args = server.join_args(self.root(), url, token.trim());
        args.extend(flags.iter().map(Into::into));
        self.servers.insert(name.to_owned(), server);
        self.launch(name, args)
    }

    /// Reads the join token for this role from the first server that has written one.
    fn token(&self, role: &str) -> TestResult<String> {
        let files = self
            .servers
            .keys()
            .map(|name| self.data_dir(name).join("tokens").join(role));
        let text = files
            .into_iter()
            .find_map(|file| std::fs::read_to_string(file).ok());
        text.map(|token| token.trim().to_owned())
            .ok_or_else(|| TestError::new(format!("no server wrote tokens/{role}")))
    }

    /// Names of the servers, in order.
    #[must_use]
    pub fn server_names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    /// Names of all servers and agents.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.processes.names()
    }

    /// Returns the directory that holds all files of this cluster.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.processes.root()
    }

    /// Data directory of a server or agent.
    #[must_use]
    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// Directory of the CA that all servers share.
    #[must_use]
    pub fn pki_dir(&self) -> PathBuf {
        self.root().join("pki")
    }

    /// `host:port` of a server's API.
    #[must_use]
    pub fn api_address(&self, server: &str) -> String {
        self.servers[server].api_address()
    }

    /// Returns the `host:port` of a server's Mesos listener.
    ///
    /// # Errors
    /// Fails if the cluster was started without Mesos listeners.
    pub fn mesos_address(&self, server: &str) -> TestResult<String> {
        let address = self.servers[server].mesos_address();
        address.ok_or_else(|| TestError::new("this cluster was started without Mesos listeners"))
    }

    /// Administrator's kubeconfig that points at one server.
    #[must_use]
    pub fn kubeconfig(&self, server: &str) -> PathBuf {
        self.data_dir(server).join("kubeconfig")
    }

    /// Returns an admin client for one server.
    ///
    /// # Errors
    /// Fails if the kubeconfig is missing or invalid.
    pub async fn client(&self, server: &str) -> TestResult<Client> {
        connect::from_kubeconfig(&self.kubeconfig(server)).await
    }

    /// Returns an admin client for each server.
    ///
    /// # Errors
    /// Fails if a kubeconfig is missing or invalid.
    pub async fn clients(&self) -> TestResult<Vec<Client>> {
        let mut clients = Vec::new();
        for name in self.servers.keys() {
            clients.push(self.client(name).await?);
        }
        Ok(clients)
    }

    /// Returns the PID of a server or agent.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn pid(&self, name: &str) -> TestResult<u32> {
        self.processes.pid(name)
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// Fails if the process is not running.
    pub async fn kill(&mut self, name: &str) -> TestResult<()> {
        self.processes.get_mut(name)?.kill().await
    }

    /// Sends SIGTERM, waits for the process to exit and returns its exit code.
    ///
    /// # Errors
    /// Fails if it is not running or does not exit.
    pub async fn stop(&mut self, name: &str) -> TestResult<Option<i32>> {
        self.processes.get_mut(name)?.stop().await
    }

    /// Restarts a killed or stopped process with the same arguments and data directory.
    ///
    /// # Errors
    /// Fails if it is still running.
    pub fn restart(&mut self, name: &str) -> TestResult<()> {
        self.processes.get_mut(name)?.restart(None)
    }

    /// Deletes the data directory of a stopped server and restarts it with `--join`.
    ///
    /// # Errors
    /// Fails if it is running or no other server has written a join token.
    pub fn rejoin_wiped(&mut self, server: &str) -> TestResult<()> {
        std::fs::remove_dir_all(self.data_dir(server))?;
        let node = &self.servers[server];
        let other = self.servers.values().find(|other| other.name != server);
        let other = other.ok_or_else(|| TestError::new("there is no other server to join"))?;
        let mut args = node.join_args(self.root(), &other.url(), &self.token("server")?);
        args.extend(self.config.server_flags.iter().map(Into::into));
        self.processes.get_mut(server)?.restart(Some(args))
    }

    /// Returns the first running server.
    #[must_use]
    pub(crate) fn running_server(&self) -> Option<String> {
        let runs = |name: &&String| self.processes.is_running(name);
        self.servers.keys().find(runs).cloned()
    }

    /// Shuts down the cluster after a successful test and removes its files.
    pub fn finish(self) {
        self.processes.finish();
    }
}
