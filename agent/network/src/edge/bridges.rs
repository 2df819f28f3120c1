//! Connects runs to one of the agent's two bridges: that of its block of the cluster network, or the
//! host-local one. The host-local bridge serves `--task-subnet`, and agents that cannot join the
//! cluster network.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::core::v1::ObjectReference;
use stoa_client::ListWatchUpdate;
use stoa_manifests::kinds::Task;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::{RunContainers, RunNetwork};
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::rootless::in_bridge_namespace;
use stoa_runtime::host_problem::HostProblem;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use super::bridge::{self, BridgeEndpoint, BridgeManager, IpLease};
use super::cluster::{BridgeHold, ClusterMember, ClusterNetwork, SERVER_TIMEOUT};
use super::etc_files::EtcFiles;
use super::mac::bridge_mac;
use super::network_dir::{NetworkDir, list_runs};
use super::policies::{PolicyEnforcer, wait_for};
use super::saved_tables::SavedTables;
use super::socket::NetlinkSocket;
use super::{NetworkManager, degraded, namespace, ports, setup_error};
use crate::dns::Dns;
use crate::former_leases::FormerLeases;
use crate::link::Mac;
use crate::port::PublishedPort;
use crate::subnet::{Subnet, bridge_name, local_blocks, subnet_at};
use crate::{NetworkOptions, NetworkRecord};

/// The agent's bridges, and the policies for the runs on them.
#[derive(Debug)]
pub(super) struct AgentBridges {
    /// False without root, and for a manager without an agent.
    pub(super) joins_cluster: bool,
    member: watch::Sender<Option<ClusterMember>>,
    pub(super) subnets: watch::Sender<BTreeMap<String, Subnet>>,
    local: Mutex<BridgeManager>,
    former: Mutex<FormerLeases>,
    pub(super) cluster: Arc<ClusterNetwork>,
    pub(super) policies: Arc<PolicyEnforcer>,
    pub(super) owner: Mac,
    /// What `reconcile.rs` cannot repair.
    pub(super) host_problem: watch::Sender<Option<HostProblem>>,
}

/// What an earlier agent process has left of one kind of bridge.
#[derive(Debug, Default)]
struct RecordedBridge {
    /// The names and subnets that the bridge may have.
    candidates: Vec<(String, Subnet)>,
    /// The candidate of a run whose namespace still exists.
    in_use: Option<(String, Subnet)>,
    endpoints: BTreeMap<RunId, BridgeEndpoint>,
}

impl AgentBridges {
    /// Recovers the bridges from the records in `dir`.
    pub(super) fn recover(
        dir: &Path,
        options: &NetworkOptions,
        joins_cluster: bool,
    ) -> io::Result<Self> {
        let owner = bridge_mac(dir)?;
        let subnets = watch::Sender::default();
        let [mut local, mut cluster] = read_records(dir)?;
        let mut former = FormerLeases::default();
        for (id, endpoint) in local.endpoints.iter().chain(&cluster.endpoints) {
            former.insert(endpoint.address, id.clone());
        }
        local.candidates.extend(local_blocks(options.subnet));
        cluster
            .candidates
            .extend(in_bridge_namespace(|| Ok(blocks_of_host()))?);
        let open = |recorded: RecordedBridge, is_host_local| {
            let mut options = options.clone();
            options.is_host_local = is_host_local;
            let mut bridge = BridgeManager::new(options, owner, subnets.clone());
            // A failed recovery is not fatal: existing runs keep working, and the next run that
            // needs the bridge will report the error.
            if let Err(error) =
                bridge.recover(&recorded.candidates, recorded.in_use, recorded.endpoints)
            {
                warn!(%error, "cannot recover the networks of running tasks");
            }
            bridge
        };
        let (local, cluster) =
            in_bridge_namespace(|| Ok((open(local, true), open(cluster, false))))?;
        if local.is_idle() && cluster.is_idle() {
            SavedTables::new(dir).discard();
        }
        let runs = local.addresses().chain(cluster.addresses()).collect();
        Ok(Self {
            joins_cluster,
            member: watch::Sender::new(None),
            local: Mutex::new(local),
            former: Mutex::new(former),
            cluster: Arc::new(ClusterNetwork::new(dir, options.clone(), cluster)),
            policies: Arc::new(PolicyEnforcer::new(owner, options.clone(), runs)),
            subnets,
            owner,
            host_problem: watch::Sender::default(),
        })
    }

    pub(super) fn bridge(&self, is_host_local: bool) -> MutexGuard<'_, BridgeManager> {
        if is_host_local {
            self.local.lock().unwrap_or_else(PoisonError::into_inner)
        } else {
            self.cluster.bridge()
        }
    }

    /// Disconnects a run from its bridge, if it has one.
    pub(super) fn disconnect(&self, id: &RunId) -> io::Result<()> {
        // The run's record may predate a reboot, so the name of its veth comes from the bridge.
        for is_host_local in [true, false] {
            let veth = self.bridge(is_host_local).veth_name(id);
            if let Some(veth) = veth {
                bridge::disconnect(&veth)?;
            }
        }
        // The rules are removed before the address can go to another run.
        let removed = self.policies.remove_run(id);
        self.bridge(true).release(id)?;
        self.bridge(false).release(id)?;
        removed
    }
}

/// Returns the records of the host-local bridge, and those of the cluster's.
fn read_records(dir: &Path) -> io::Result<[RecordedBridge; 2]> {
    let mut found: [RecordedBridge; 2] = Default::default();
    for id in list_runs(dir)? {
        let files = NetworkDir(dir.join(id.to_string()));
        let Ok(Some(NetworkRecord::Bridged {
            bridge,
            subnet,
            address,
            ports,
        })) = files.read()
        else {
            continue;
        };
        let own = &mut found[usize::from(bridge == bridge_name(subnet))];
        if namespace::is_pinned(&files.namespace()) {
            own.in_use = Some((bridge.clone(), subnet));
        }
        if own.candidates.iter().all(|(name, _)| *name != bridge) {
            own.candidates.push((bridge, subnet));
        }
        let held = ports
            .iter()
            .filter_map(|port| ports::bind(port).ok()?.lead_to(address).ok());
        let endpoint = BridgeEndpoint {
            address,
            reserved_ports: held.collect(),
            ports,
        };
        own.endpoints.insert(id, endpoint);
    }
    Ok(found)
}

/// Returns the blocks whose gateway is an address of this host. A bridge without runs has no record.
fn blocks_of_host() -> impl Iterator<Item = (String, Subnet)> {
    let addresses = NetlinkSocket::route().and_then(|socket| socket.host_addresses());
    addresses.into_iter().flatten().filter_map(|own| {
        let network = Ipv4Addr::from_bits(own.address.to_bits().checked_sub(1)?);
        let block = subnet_at(network, own.prefix)?;
        Some((bridge_name(block), block))
    })
}

impl NetworkManager {
    /// Takes part in the cluster network and enforces NetworkPolicies, forever.
    pub async fn join(self, client: kube::Client, agent: String) {
        let bridges = &self.inner.bridges;
        let member = ClusterMember { client, agent };
        if !bridges.joins_cluster {
            return std::future::pending().await;
        }
        bridges.member.send_replace(Some(member.clone()));
        let host = bridges.host_problem.subscribe();
        let probes = bridges.cluster.verdict.subscribe();
        tokio::join!(
            Box::pin(bridges.cluster.run(&member)),
            Box::pin(bridges.policies.run(&member.client, &member.agent)),
            Box::pin(degraded::report(&member, host, probes)),
        );
    }

    /// Returns the Pod or Task that has an address on this agent's bridges, if that is known now.
    #[must_use]
    pub fn task_at(&self, address: Ipv4Addr) -> Option<ObjectReference> {
        self.inner.bridges.policies.task_at(address)
    }

    /// Records an update of the agent's task watch.
    pub fn observe(&self, update: &ListWatchUpdate<Task>) {
        let bridges = &self.inner.bridges;
        bridges.policies.observe(update);
        let mut former = bridges
            .former
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match update {
            ListWatchUpdate::Item(task) => former.on_task(task),
            ListWatchUpdate::Synced(_) => former.on_synced(clock::now_ms()),
            ListWatchUpdate::Reset | ListWatchUpdate::Deleted(_) => {}
        }
    }

    /// Returns the subnet of each of the agent's bridges, by name.
    #[must_use]
    pub fn subscribe_bridges(&self) -> watch::Receiver<BTreeMap<String, Subnet>> {
        self.inner.bridges.subnets.subscribe()
    }

    /// Waits for what a new run needs from the servers. Returns `None` for the host-local bridge.
    pub(super) async fn prepare_bridge(
        &self,
        id: &RunId,
    ) -> Result<Option<BridgeHold<'_>>, String> {
        let bridges = &self.inner.bridges;
        if !bridges.joins_cluster {
            return Ok(None);
        }
        let caught_up = timeout(SERVER_TIMEOUT, async {
            wait_for(&bridges.member, Option::is_some).await;
            let member = bridges.member.borrow().clone()?;
            bridges.policies.catch_up(&member.client, id).await;
            Some(member)
        });
        let member = Box::pin(caught_up).await.ok().flatten();
        let member = member.ok_or("cannot read the NetworkPolicies: no server has responded")?;
        if self.inner.options.is_host_local {
            return Ok(None);
        }
        Box::pin(bridges.cluster.hold_bridge(&member)).await
    }

    pub(super) async fn attach_bridge(
        &self,
        id: &RunId,
        pod: &RunContainers,
        ports: Vec<PublishedPort>,
    ) -> Result<RunNetwork, String> {
        let failed = |e| setup_error("connect the task to a bridge", &e);
        if let Some(network) = Box::pin(self.reuse_idle(id, pod)).await? {
            return Ok(network);
        }
        let held = ports::reserve(&ports).await?;
        let hold = self.prepare_bridge(id).await?;
        let is_host_local = hold.is_none();
        let mtu = hold.as_ref().map(|hold| hold.mtu);
        let files = EtcFiles::new(id, pod);
        let id = id.clone();
        let run = id.clone();
        let published = ports.clone();
        let allocated = self.blocking(move |inner| {
            let mut bridge = inner.bridges.bridge(is_host_local);
            bridge.allocate(&run, published, held, &inner.bridges.former)
        });
        let lease = allocated.await.map_err(failed)?;
        drop(hold);
        let lease = IpLease { mtu, ..lease };
        let bandwidth = pod.bandwidth;
        let created = self.blocking(move |inner| {
            let dir = inner.network_dir(&id);
            dir.write(&NetworkRecord::Bridged {
                bridge: lease.bridge.clone(),
                subnet: lease.subnet,
                address: lease.address,
                ports,
            })?;
            inner.bridges.policies.add_run(&id, lease.address, None)?;
            namespace::create(&dir.namespace(), |handles| {
                bridge::connect(handles, &lease, bandwidth)
            })?;
            inner.bridges.bridge(is_host_local).publish(&id)?;
            // This does nothing unless the bridge is new.
            let _reported_by_next_pass = inner.open_firewall();
            Ok(RunNetwork {
                gateway: Some(lease.subnet.gateway().into()),
                ..files.write(&dir, Some(lease.address.into()), &Dns::default())?
            })
        });
        created.await.map_err(failed)
    }
}
