//! This agent's part of the cluster network: it claims a block, and connects that block's bridge to
//! the blocks of the other agents.
//!
//! The bridge exists while it has runs or another host has a block. The agent creates it before it
//! claims the block, because only the kernel can keep two clusters on one host from taking the same
//! addresses. The claim outlives the bridge.

mod prober;
mod routing_mode;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_client::{Backoff, Reflector, error_chain};
use stoa_manifests::kinds::Agent;
use stoa_manifests::kinds::agent::NETWORK_UNAVAILABLE;
use stoa_manifests::kinds::pod_network::{POD_NETWORK_NAME, PodBlock, PodNetwork};
use stoa_runtime::edge::kernel::rootless::spawn_in_bridge_namespace;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use self::routing_mode::RoutingMode;
use super::bridge::BridgeManager;
use super::mirror::{self, KindMirror};
use super::peer_routes::{self, PeerRoutes};
use super::policies::wait_for;
use super::problem::{ProblemCondition, ProblemText, RESYNC_INTERVAL};
use super::reconcile::RepairPass;
use super::setup_error;
use super::socket::NetlinkSocket;
use crate::peer_links::NetworkVerdict;
use crate::peers::ClaimedBlock;
use crate::subnet::{Subnet, bridge_name};
use crate::{NetworkOptions, peers};

/// How long a claim may take. That is enough for several elections.
pub(super) const SERVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Reasons of the condition `NetworkUnavailable`.
const NO_CLAIM: &str = "NoPodBlock";
const NO_ROUTE: &str = "NoRouteCreated";

/// The agent's connection to the servers.
#[derive(Clone)]
pub(super) struct ClusterMember {
    pub(super) client: kube::Client,
    pub(super) agent: String,
}

impl std::fmt::Debug for ClusterMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.agent)
    }
}

/// The agent's block, and the blocks of its peers.
#[derive(Debug)]
pub(super) struct ClusterNetwork {
    options: NetworkOptions,
    /// Where the search for a free block starts.
    seed: u32,
    blocks: KindMirror<PodBlock>,
    /// Held while the bridge is created, claimed or removed, and until a new run is on it.
    changing: tokio::sync::Mutex<()>,
    bridge: Mutex<BridgeManager>,
    routes: Mutex<PeerRoutes>,
    problem: ProblemCondition,
    routing: RoutingMode,
    /// The result of the probes.
    pub(super) verdict: watch::Sender<NetworkVerdict>,
}

/// Keeps the bridge from being removed.
#[derive(Debug)]
pub(super) struct BridgeHold<'a> {
    _changing: tokio::sync::MutexGuard<'a, ()>,
    /// The MTU of a new run.
    pub(super) mtu: u32,
}

impl ClusterNetwork {
    pub(super) fn new(dir: &Path, options: NetworkOptions, bridge: BridgeManager) -> Self {
        let [_, _, seed @ ..] = bridge.owner();
        Self {
            routing: RoutingMode::open(dir, options.routing),
            verdict: watch::Sender::default(),
            options,
            seed: u32::from_be_bytes(seed),
            blocks: KindMirror::default(),
            changing: tokio::sync::Mutex::default(),
            bridge: Mutex::new(bridge),
            routes: Mutex::default(),
            problem: ProblemCondition::new(NETWORK_UNAVAILABLE),
        }
    }

    pub(super) fn bridge(&self) -> MutexGuard<'_, BridgeManager> {
        self.bridge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn routes(&self) -> MutexGuard<'_, PeerRoutes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the blocks of all agents, forever.
    pub(super) async fn run(self: &Arc<Self>, member: &ClusterMember) {
        let reconcile = async {
            wait_for(&self.blocks, Reflector::is_synced).await;
            let mut changes = self.blocks.subscribe();
            loop {
                self.reconcile(member).await;
                let _changed_or_due = timeout(RESYNC_INTERVAL, changes.changed()).await;
            }
        };
        tokio::join!(
            reconcile,
            Box::pin(prober::run(self, member)),
            mirror::follow(&member.client, &self.blocks, &self.problem),
            self.problem.report(&member.client, &member.agent),
        );
    }

    async fn reconcile(self: &Arc<Self>, member: &ClusterMember) {
        let _changing = self.changing.lock().await;
        let is_needed = self.blocking(Self::is_needed).await.unwrap_or(false);
        // After a failure, trying again is the only way to learn that the problem is resolved.
        if is_needed || self.problem.is_present() {
            self.problem.set(self.connect(member).await.err());
        }
        self.remove_unless_needed().await;
    }

    /// Publishes VXLAN as this block's routing. Both ends of each route follow the PodBlock.
    async fn fall_back_to_vxlan(self: &Arc<Self>, member: &ClusterMember) {
        let this = Arc::clone(self);
        if spawn_blocking(move || this.routing.fall_back())
            .await
            .is_ok()
        {
            self.reconcile(member).await;
        }
    }

    /// Prepares the bridge for a new run. Returns `None` if the cluster has no PodNetwork.
    pub(super) async fn hold_bridge(
        self: &Arc<Self>,
        member: &ClusterMember,
    ) -> Result<Option<BridgeHold<'_>>, String> {
        let changing = self.changing.lock().await;
        let is_ready = |this: &Self| Ok(this.bridge().is_present()? && this.routes().mtu.is_some());
        let current = self.bridge().subnet();
        let is_claimed = self.own_block(member).map(|own| own.block) == current;
        if !(is_claimed && self.blocking(is_ready).await.unwrap_or(false)) {
            let connected = self.connect(member).await;
            self.problem.set(connected.clone().err());
            match connected {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                // Pods of this host can start although some other host is out of reach.
                Err((NO_ROUTE, _)) if self.routes().mtu.is_some() => {}
                Err((_, message)) => return Err(message),
            }
        }
        Ok(self.routes().mtu.map(|mtu| BridgeHold {
            _changing: changing,
            mtu,
        }))
    }

    /// Removes the bridge after its last run, unless the host needs it to reach other hosts.
    pub(super) async fn remove_if_idle(self: &Arc<Self>) {
        if self.bridge().is_idle() {
            let _changing = self.changing.lock().await;
            self.remove_unless_needed().await;
        }
    }

    async fn remove_unless_needed(self: &Arc<Self>) {
        if self.bridge().subnet().is_none() {
            return;
        }
        let removed = self.blocking(|this| {
            if this.is_needed()? {
                return Ok(());
            }
            this.remove()
        });
        if let Err((_, error)) = removed.await {
            warn!(%error, "cannot remove the bridge");
        }
    }

    fn is_needed(&self) -> io::Result<bool> {
        if !self.bridge().is_idle() || !self.blocks.borrow().is_synced() {
            return Ok(true);
        }
        Ok(!self.options.is_host_local && has_remote_host(&self.claimed_blocks())?)
    }

    /// Removes everything that belongs to the block from the host.
    pub(super) fn remove(&self) -> io::Result<()> {
        let mut bridge = self.bridge();
        let Some(block) = bridge.subnet() else {
            return Ok(());
        };
        *self.routes() = PeerRoutes::default();
        peer_routes::remove(block)?;
        bridge.remove_device()
    }

    /// Restores the table of peers. The bridge's lock keeps the block from being removed meanwhile.
    pub(super) fn repair(&self, pass: &RepairPass) -> io::Result<()> {
        let bridge = self.bridge();
        bridge
            .subnet()
            .map_or(Ok(()), |block| self.routes().repair_table(block, pass))
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.problem.is_present()
    }

    pub(super) fn pod_mtu(&self) -> Option<u32> {
        self.routes().mtu
    }

    fn claimed_blocks(&self) -> Vec<ClaimedBlock> {
        let blocks = self.blocks.borrow();
        let all = blocks.records().iter();
        all.filter_map(|(_, block)| ClaimedBlock::parse(&block.spec))
            .collect()
    }

    fn own_block(&self, member: &ClusterMember) -> Option<ClaimedBlock> {
        let blocks = self.blocks.borrow();
        let mut all = blocks.records().iter();
        let (_, own) = all.find(|(_, block)| block.spec.agent == member.agent)?;
        ClaimedBlock::parse(&own.spec)
    }

    /// Ensures the bridge, its claim and its routes. Returns false if there is no PodNetwork.
    async fn connect(self: &Arc<Self>, member: &ClusterMember) -> Result<bool, ProblemText> {
        let claimed = timeout(SERVER_TIMEOUT, Box::pin(self.ensure_claimed(member))).await;
        let late = "the servers have not confirmed this agent's block of Pod addresses";
        let is_claimed = claimed.map_err(|_elapsed| (NO_CLAIM, late.to_owned()))??;
        if !is_claimed {
            return Ok(false);
        }
        let Some(own) = self.own_block(member) else {
            return Ok(false);
        };

        let synced = self.blocking(move |this| {
            let all = this.claimed_blocks();
            this.routes().sync(&own, &all)?;
            if own.host.is_none_or(|host| host.is_loopback()) && has_remote_host(&all)? {
                return Err(io::Error::other(
                    "other hosts do not know this host's IPv4 address; start the agent with --advertise",
                ));
            }
            Ok(())
        });
        synced.await.map_err(|(_, message)| (NO_ROUTE, message))?;
        Ok(true)
    }

    async fn ensure_claimed(self: &Arc<Self>, member: &ClusterMember) -> Result<bool, ProblemText> {
        wait_for(&self.blocks, Reflector::is_synced).await;
        let own = self.own_block(member);
        let current = self.bridge().subnet();
        if let Some(block) = current.or(own.as_ref().map(|own| own.block))
            && self.blocking(move |this| this.ensure_bridge(block)).await?
        {
            let wanted = (block, self.routing.get());
            if own.is_some_and(|own| (own.block, own.routing) == wanted) {
                return Ok(true);
            }
            match self.claim(member, block).await {
                Ok(()) => return Ok(true),
                Err(refusal) if !self.bridge().is_idle() => {
                    let text = format!("{refusal}. Drain this agent to move it to another block");
                    return Err((NO_CLAIM, text));
                }
                Err(_) => self.blocking(Self::remove).await?,
            }
        }
        let Some(range) = read_range(&member.client).await? else {
            return Ok(false);
        };
        self.claim_free_block(member, range).await.map(|()| true)
    }

    async fn claim_free_block(
        self: &Arc<Self>,
        member: &ClusterMember,
        range: (Subnet, u8),
    ) -> Result<(), ProblemText> {
        let local = self.blocking(|_| NetlinkSocket::route()?.host_addresses());
        let local = local.await?;
        for block in peers::unclaimed_blocks(range, &self.claimed_blocks(), self.seed) {
            if !peers::is_free(block, &local)
                || !self.blocking(move |this| this.ensure_bridge(block)).await?
            {
                continue;
            }
            if self.claim(member, block).await.is_ok() {
                info!(%block, "claimed a block of Pod addresses");
                return Ok(());
            }
            self.blocking(Self::remove).await?;
        }
        let text = format!(
            "the Pod range {} has no free block: each is claimed by another agent or overlaps a \
             network of this host. Delete unused Agents, or widen the range with \
             `stoa edit podnetwork {POD_NETWORK_NAME}`",
            range.0
        );
        Err(("PodRangeFull", text))
    }

    /// Creates the block's bridge if it is missing. Returns false if the host uses its addresses.
    fn ensure_bridge(&self, block: Subnet) -> io::Result<bool> {
        if self.bridge().is_present()? {
            return Ok(true);
        }
        self.remove()?;
        self.bridge().create_device(&bridge_name(block), block)
    }

    /// Claims a block, and waits until the watch shows the claim. Returns the servers' refusal.
    async fn claim(&self, member: &ClusterMember, block: Subnet) -> Result<(), String> {
        let routing = self.routing.get();
        let patch = Patch::Merge(json!({"status": {"podCidr": block, "podRouting": routing}}));
        let agents = Api::<Agent>::all(member.client.clone());
        let params = PatchParams::default();
        let mut backoff = Backoff::exponential(50, 1_000);
        loop {
            match agents.patch_status(&member.agent, &params, &patch).await {
                Ok(_) => break,
                Err(kube::Error::Api(status)) if status.code == 422 => return Err(status.message),
                Err(_) => backoff.sleep().await,
            }
        }
        let key = (String::new(), PodBlock::name_for(block));
        wait_for(&self.blocks, |blocks| {
            let found = blocks.records().get(&key);
            found.is_some_and(|one| one.spec.agent == member.agent && one.spec.routing == routing)
        })
        .await;
        Ok(())
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ProblemText> {
        let this = Arc::clone(self);
        let done = spawn_in_bridge_namespace(move || work(&this)).await;
        let done = done.map_err(io::Error::other).flatten();
        done.map_err(|e| ("HostSetup", setup_error("join the cluster network", &e)))
    }
}

fn has_remote_host(claimed: &[ClaimedBlock]) -> io::Result<bool> {
    if claimed.is_empty() {
        return Ok(false);
    }
    let local = NetlinkSocket::route()?.host_addresses()?;
    Ok(claimed.iter().any(|one| one.remote_host(&local).is_some()))
}

/// Returns the range and the prefix length of its blocks, or `None` if there is no PodNetwork.
pub(super) async fn read_range(client: &kube::Client) -> Result<Option<(Subnet, u8)>, ProblemText> {
    let networks = Api::<PodNetwork>::all(client.clone());
    let mut backoff = Backoff::exponential(50, 1_000);
    let spec = loop {
        match networks.get(POD_NETWORK_NAME).await {
            Ok(network) => break network.spec,
            Err(kube::Error::Api(status)) if status.code == 403 => {
                return Err((NO_CLAIM, status.message));
            }
            Err(kube::Error::Api(status)) if status.code == 404 => {
                warn!("the cluster has no PodNetwork; other hosts cannot reach this run's address");
                return Ok(None);
            }
            Err(_) => backoff.sleep().await,
        }
    };
    let range = spec.cidr.parse().map_err(|e| (NO_CLAIM, error_chain(&e)))?;
    Ok(Some((range, spec.block_prefix)))
}
