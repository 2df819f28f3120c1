//! Starts and stops etcd and Stoa's store through one interface.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use stoa_harness::TestResult;
use stoa_harness::store_cluster::{StoreCluster, StoreClusterConfig};

use crate::etcd::{self, EtcdCluster};
use crate::store::protocol::{MemberEndpoint, StoreProtocol};

/// Cluster size of both systems.
const MEMBERS: u8 = 3;

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreSystem {
    /// etcd, the baseline.
    Etcd,
    /// Stoa's store.
    Stoa,
}

impl StoreSystem {
    /// Both systems, in measurement order.
    pub(crate) const BOTH: [Self; 2] = [Self::Etcd, Self::Stoa];
}

impl fmt::Display for StoreSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::Stoa => "stoa",
        })
    }
}

/// A running three-member cluster.
#[derive(Debug)]
pub(super) enum RunningSystem {
    Etcd(EtcdCluster),
    Stoa(StoreCluster),
}

impl RunningSystem {
    /// Starts three members with their data under `root` and waits until they respond.
    pub(super) async fn start(system: StoreSystem, root: &Path) -> TestResult<Self> {
        match system {
            StoreSystem::Etcd => {
                let program = Path::new(etcd::PROGRAM);
                let etcd = EtcdCluster::start(program, MEMBERS.into(), root).await?;
                Ok(Self::Etcd(etcd))
            }
            StoreSystem::Stoa => {
                let config = StoreClusterConfig::new(MEMBERS, root).with_grpc();
                Ok(Self::Stoa(StoreCluster::start(config).await?))
            }
        }
    }

    /// Returns the client endpoint of each member.
    pub(super) fn endpoints(&self, protocol: StoreProtocol) -> TestResult<Vec<MemberEndpoint>> {
        let grpc = |addrs: &[SocketAddr]| addrs.iter().copied().map(MemberEndpoint::Grpc).collect();
        match (self, protocol) {
            (Self::Etcd(etcd), _) => Ok(grpc(etcd.addrs())),
            (Self::Stoa(stores), StoreProtocol::Grpc) => Ok(grpc(&stores.grpc_addrs()?)),
            (Self::Stoa(stores), StoreProtocol::Frames) => Ok(stores
                .clients()
                .into_iter()
                .map(MemberEndpoint::Frames)
                .collect()),
        }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Etcd(etcd) => etcd.pids(),
            Self::Stoa(stores) => stores.pids(),
        }
    }

    pub(super) async fn stop(self) -> TestResult<()> {
        match self {
            Self::Etcd(etcd) => etcd.stop().await,
            Self::Stoa(mut stores) => {
                for name in stores.running_names() {
                    stores.stop(&name).await?;
                }
                Ok(())
            }
        }
    }
}
