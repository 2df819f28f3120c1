//! Configuration of a store cluster: nodes, directories, limits and failpoints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::nemesis::TestNetwork;
use crate::{TestResult, host};

/// Fixed ports, used inside a node's own network namespace.
const PEER_PORT: u16 = 7_001;
const CLIENT_PORT: u16 = 7_002;

/// The configuration of a store cluster.
#[derive(Clone, Debug)]
pub struct StoreClusterConfig {
    /// Names of the nodes.
    pub names: Vec<String>,
    /// Directory for logs, certificates and, by default, the nodes' data.
    pub root: PathBuf,
    /// Data directory overrides, by node name.
    pub dirs: BTreeMap<String, PathBuf>,
    /// Limits that differ from the default, as `key=value`.
    pub limits: Vec<String>,
    /// Failpoints armed at every start of a node.
    pub failpoints: String,
    /// Whether the nodes run in a network that can be partitioned.
    pub partitions: bool,
    /// Whether the nodes also serve etcd's gRPC API.
    pub grpc: bool,
}

/// The directory and addresses of one node.
#[derive(Clone, Debug)]
pub(super) struct StoreNodeLocation {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) peer_addr: String,
    pub(super) client_addr: String,
    pub(super) grpc_addr: Option<String>,
}

impl StoreClusterConfig {
    /// Configures nodes `a`, `b`, … with their data under `root`.
    #[must_use]
    pub fn new(count: u8, root: &Path) -> Self {
        Self {
            names: (0..count)
                .map(|n| char::from(b'a' + n).to_string())
                .collect(),
            root: root.to_owned(),
            dirs: BTreeMap::new(),
            limits: Vec::new(),
            failpoints: String::new(),
            partitions: false,
            grpc: false,
        }
    }

    /// Overrides a limit.
    #[must_use]
    pub fn limit(mut self, key: &str, value: impl std::fmt::Display) -> Self {
        self.limits.push(format!("{key}={value}"));
        self
    }

    /// Arms these failpoints at every start.
    #[must_use]
    pub fn failpoints(mut self, faults: &str) -> Self {
        faults.clone_into(&mut self.failpoints);
        self
    }

    /// Enables network partitions.
    #[must_use]
    pub fn with_partitions(mut self) -> Self {
        self.partitions = true;
        self
    }

    /// Enables an etcd gRPC listener on loopback for each node.
    #[must_use]
    pub fn with_grpc(mut self) -> Self {
        self.grpc = true;
        self
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        self.root.join("pki")
    }

    pub(super) fn locations(
        &self,
        net: Option<&TestNetwork>,
    ) -> TestResult<Vec<StoreNodeLocation>> {
        let location = |name: &String| {
            let (peer_addr, client_addr) = match net {
                Some(net) => {
                    let host = net.ip_address(name)?;
                    (
                        format!("{host}:{PEER_PORT}"),
                        format!("{host}:{CLIENT_PORT}"),
                    )
                }
                None => (free_loopback_addr()?, free_loopback_addr()?),
            };
            let elsewhere = self.dirs.get(name).cloned();
            Ok(StoreNodeLocation {
                name: name.clone(),
                dir: elsewhere.unwrap_or_else(|| self.root.join(name)),
                peer_addr,
                client_addr,
                grpc_addr: self.grpc.then(free_loopback_addr).transpose()?,
            })
        };
        self.names.iter().map(location).collect()
    }
}

pub(super) fn free_loopback_addr() -> TestResult<String> {
    Ok(format!("127.0.0.1:{}", host::free_port()?))
}
