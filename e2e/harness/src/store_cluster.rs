//! A cluster of store node processes. Nodes are started, killed, frozen, wiped and rejoined by
//! name, and queried for the leader and for convergence.

mod copies;
mod node;
pub(crate) mod plan;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use rustix::process::Signal;
use stoa_store::{NewMember, NodeId, RaftRole, ReplicaStatus};

use crate::nemesis::TestNetwork;
use crate::node::wire::{NodeReadMode, NodeRequest, NodeStatusReport};
use crate::node::{StoreNodeClient, pki};
use crate::store_cluster::node::StoreNodeProcess;
use crate::{TestError, TestResult, error, wait};

pub use plan::StoreClusterConfig;

/// Timeout for a node to serve, including a restart with a large state.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for connected nodes to converge.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of store nodes; dropping it kills them.
#[derive(Debug)]
pub struct StoreCluster {
    nodes: BTreeMap<String, StoreNodeProcess>,
    net: Option<TestNetwork>,
    config: StoreClusterConfig,
}

impl StoreCluster {
    /// Starts all nodes and waits until each serves.
    ///
    /// # Errors
    /// Fails with the log tail of a node that does not start.
    pub async fn start(config: StoreClusterConfig) -> TestResult<Self> {
        pki::create(&config.pki_dir())?;
        let net = if config.partitions {
            Some(TestNetwork::create(&config.names)?)
        } else {
            None
        };
        let locations = config.locations(net.as_ref())?;
        let mut nodes = BTreeMap::new();
        for location in &locations {
            let replica = StoreNodeProcess::start(&config, location.clone(), &locations)?;
            nodes.insert(location.name.clone(), replica);
        }
        let mut stores = Self { nodes, net, config };
        stores.wait_ready().await?;
        Ok(stores)
    }

    /// Returns the names of all nodes, running or not.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    /// Returns the names of the running nodes, including frozen ones.
    #[must_use]
    pub fn running_names(&self) -> Vec<String> {
        let live = self.nodes.iter().filter(|(_, node)| node.is_running());
        live.map(|(name, _)| name.clone()).collect()
    }

    /// Returns a node's client, which stays valid across restarts.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn client(&self, name: &str) -> TestResult<StoreNodeClient> {
        Ok(self.node(name)?.client.clone())
    }

    /// Returns the clients of all nodes, ordered by name.
    #[must_use]
    pub fn clients(&self) -> Vec<StoreNodeClient> {
        self.nodes
            .values()
            .map(|node| node.client.clone())
            .collect()
    }

    /// Returns each node's etcd gRPC address, ordered by name.
    ///
    /// # Errors
    /// Fails if gRPC is not enabled.
    pub fn grpc_addrs(&self) -> TestResult<Vec<SocketAddr>> {
        let addr = |node: &StoreNodeProcess| {
            let addr = node.location.grpc_addr.as_deref();
            let addr = addr.ok_or_else(|| TestError::new("gRPC is not enabled on these nodes"))?;
            Ok(addr.parse()?)
        };
        self.nodes.values().map(addr).collect()
    }

    /// Returns the PIDs of the running nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        let nodes = self.nodes.values();
        nodes.filter_map(|node| node.process.pid()).collect()
    }

    /// Returns a node's data directory.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn dir(&self, name: &str) -> TestResult<PathBuf> {
        Ok(self.node(name)?.location.dir.clone())
    }

    /// Returns the path of a node's log.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn log(&self, name: &str) -> TestResult<&Path> {
        Ok(self.node(name)?.process.log())
    }

    /// Returns the network between the nodes.
    ///
    /// # Errors
    /// Fails if partitions are not enabled.
    pub fn net(&self) -> TestResult<&TestNetwork> {
        let net = self.net.as_ref();
        net.ok_or_else(|| TestError::new("partitions are not enabled for these nodes"))
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub async fn kill(&mut self, name: &str) -> TestResult<()> {
        self.node_mut(name)?.process.kill().await
    }

    /// Sends SIGKILL to all running nodes at once.
    ///
    /// # Errors
    /// Fails if one cannot be killed.
    pub async fn kill_all(&mut self) -> TestResult<()> {
        for name in self.running_names() {
            self.node(&name)?.signal(Signal::KILL)?;
        }
        for name in self.running_names() {
            self.kill(&name).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for a graceful exit.
    ///
    /// # Errors
    /// Fails if the node is not running, does not exit, or exits with an error.
    pub async fn stop(&mut self, name: &str) -> TestResult<()> {
        let code = self.node_mut(name)?.process.stop().await?;
        error::ensure(code == Some(0), || {
            format!("`{name}` exited with {code:?} after SIGTERM")
        })
    }

    /// Restarts a node on its data directory, without waiting until it serves.
    ///
    /// # Errors
    /// Fails if it is still running or cannot be started.
    pub fn restart(&mut self, name: &str) -> TestResult<()> {
        self.node_mut(name)?.process.restart(None)
    }

    /// Sends SIGSTOP. The node's connections stay open but idle.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn freeze(&self, name: &str) -> TestResult<()> {
        self.node(name)?.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn thaw(&self, name: &str) -> TestResult<()> {
        self.node(name)?.signal(Signal::CONT)
    }

    /// Empties the data directory of a stopped node.
    ///
    /// # Errors
    /// Fails if it is running, or on an I/O error.
    pub fn wipe(&self, name: &str) -> TestResult<()> {
        self.node(name)?.wipe()
    }

    /// Adds a wiped node to the cluster with a new ID and starts it, without waiting until it
    /// serves.
    ///
    /// # Errors
    /// Fails if it cannot be added or started.
    pub async fn rejoin(&mut self, name: &str) -> TestResult<NodeId> {
        let (id, report) = self.add_member(name).await?;
        let peers: Vec<_> = self.peers_of(name);
        let node = self.node_mut(name)?;
        let args = node.join_args(id, report.cluster_id, &peers);
        node.process.restart(Some(args))?;
        Ok(id)
    }

    async fn add_member(&self, name: &str) -> TestResult<(NodeId, NodeStatusReport)> {
        let location = &self.node(name)?.location;
        let member = NewMember {
            name: name.to_owned(),
            peer_addr: location.peer_addr.clone(),
            api_addr: location.client_addr.clone(),
        };
        let through = self.client(&self.leader().await?)?;
        let id = through.add_member(member).await?;
        Ok((id, through.status().await?))
    }

    fn peers_of(&self, name: &str) -> Vec<String> {
        let others = self.nodes.iter().filter(|(other, _)| *other != name);
        others
            .map(|(_, node)| node.location.peer_addr.clone())
            .collect()
    }

    /// Arms failpoints on a running node.
    ///
    /// # Errors
    /// Fails if the node rejects them or does not respond.
    pub(crate) async fn arm_failpoints(&self, name: &str, failpoints: &str) -> TestResult<()> {
        let request = NodeRequest::Arm(failpoints.to_owned());
        Ok(self.client(name)?.command(request).await?)
    }

    /// Returns the status of each running node that responds.
    pub async fn statuses(&self) -> BTreeMap<String, NodeStatusReport> {
        let running = self.nodes.iter().filter(|(_, node)| node.is_running());
        let queries = running.map(async |(name, node)| {
            let report = node.client.status().await.ok()?;
            Some((name.clone(), report))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Returns the leader. If two nodes claim to be, the one with the later epoch wins.
    ///
    /// # Errors
    /// Fails if there is no leader in time.
    pub async fn leader(&self) -> TestResult<String> {
        wait::until("a leader", CONVERGE_TIMEOUT, async || {
            let all = self.statuses().await;
            let leading = all
                .iter()
                .filter(|(_, report)| report.status.role == RaftRole::Leader);
            let latest = leading.max_by_key(|(_, report)| report.status.epoch);
            let none = || {
                TestError::new(format!(
                    "there is no leader among {:?}",
                    describe_statuses(&all)
                ))
            };
            latest.map(|(name, _)| name.clone()).ok_or_else(none)
        })
        .await
    }

    /// Waits until the node serves a linearizable read.
    ///
    /// # Errors
    /// Fails on timeout or if the node has exited.
    pub async fn wait_serving(&mut self, name: &str) -> TestResult<()> {
        let client = self.client(name)?;
        let what = format!("`{name}` to serve");
        wait::until(&what, READY_TIMEOUT, async || {
            Ok(client
                .get(Vec::new(), NodeReadMode::Linearizable)
                .await
                .map(drop)?)
        })
        .await
        .map_err(|error| self.with_exit_status(name, error))
    }

    /// Waits until a rejoined node is a voter and the member that it replaces is removed. Until
    /// then, the old configuration with its missing member still counts for quorum.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn wait_voter(&self, name: &str) -> TestResult<()> {
        let client = self.client(name)?;
        wait::until(
            &format!("`{name}` to become a voter"),
            CONVERGE_TIMEOUT,
            async || {
                let members = client.members().await?;
                let votes = |role| {
                    matches!(
                        role,
                        RaftRole::Leader | RaftRole::Follower | RaftRole::Candidate
                    )
                };
                let all_vote = members.iter().all(|member| votes(member.role));
                error::ensure(all_vote && members.len() == self.nodes.len(), || {
                    format!("the members are {members:?}")
                })
            },
        )
        .await
    }

    /// Waits until every running node serves.
    ///
    /// # Errors
    /// Fails on timeout or if a node has exited.
    pub async fn wait_ready(&mut self) -> TestResult<()> {
        for name in self.running_names() {
            self.wait_serving(&name).await?;
        }
        Ok(())
    }

    /// Waits until all running nodes have the same index, revision and digest. Call it only while
    /// there are no writes.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn wait_converged(&self) -> TestResult<ReplicaStatus> {
        let live = self.running_names();
        wait::until("all nodes to agree", CONVERGE_TIMEOUT, async || {
            let all = self.statuses().await;
            let first = all.values().next().map(|report| report.status.clone());
            let first = first.ok_or_else(|| TestError::new("no node responds"))?;
            let key =
                |status: &ReplicaStatus| (status.applied_index, status.revision, status.digest);
            let equal = all.values().all(|one| key(&one.status) == key(&first));
            error::ensure(equal && all.len() == live.len(), || {
                format!("they differ: {:?}", describe_statuses(&all))
            })?;
            Ok(first)
        })
        .await
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    /// Fails with the tail of that node's log.
    pub fn ensure_alive(&mut self) -> TestResult<()> {
        let mut nodes = self.nodes.values_mut();
        nodes.try_for_each(|node| node.process.ensure_alive())
    }

    /// Adds the node's exit status to the error if it has exited.
    fn with_exit_status(&mut self, name: &str, error: TestError) -> TestError {
        match self.node_mut(name).map(|node| node.process.ensure_alive()) {
            Ok(Err(ended)) => TestError::new(format!("{error}\n{ended}")),
            Ok(Ok(())) | Err(_) => error,
        }
    }

    fn node(&self, name: &str) -> TestResult<&StoreNodeProcess> {
        let node = self.nodes.get(name);
        node.ok_or_else(|| TestError::new(format!("there is no node `{name}`")))
    }

    fn node_mut(&mut self, name: &str) -> TestResult<&mut StoreNodeProcess> {
        let node = self.nodes.get_mut(name);
        node.ok_or_else(|| TestError::new(format!("there is no node `{name}`")))
    }
}

fn describe_statuses(all: &BTreeMap<String, NodeStatusReport>) -> Vec<String> {
    let line = |(name, report): (&String, &NodeStatusReport)| {
        let status = &report.status;
        let index = status.applied_index.unwrap_or(0);
        format!(
            "{name} {:?} in epoch {}, entry {index}, revision {}, digest {:08x}",
            status.role,
            status.epoch,
            status.revision,
            status.digest >> 96
        )
    };
    all.iter().map(line).collect()
}
