//! Probes the sampled peers in rounds, and responds to their probes.
//!
//! Both happen in a network namespace on the bridge, so the packets are forwarded like those of a
//! Pod. Its address is the block's network address, which no Pod gets. It ends with the agent.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use stoa_client::{Api, Reflector};
use stoa_manifests::kinds::agent::LEASE_NAMESPACE;
use stoa_runtime::Bandwidth;
use stoa_runtime::host_problem::HostProblem;
use tokio::net::TcpSocket;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::{ClusterMember, ClusterNetwork};
use crate::edge::bridge::{self, IpLease};
use crate::edge::namespace;
use crate::edge::peer_probe::{self, PeerFault, PeerProbeResult, ProbePath};
use crate::edge::policies::wait_for;
use crate::edge::socket::NetlinkSocket;
use crate::peer_links::{self, NetworkVerdict, PeerLinks, PeerObservation, SampledPeer};

/// Time between rounds. A round costs at most eight connections, whatever the size of the cluster.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// The same while a failure is new, and while the network is being set up.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A round goes on without a peer's Lease after this time.
const LEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Rounds in a row that cannot start before that is reported. Fewer may be a race with a repair.
const SETUP_FAILURES_MAX: u32 = 5;

/// The state of the rounds.
#[derive(Debug, Default)]
struct PeerProber {
    links: Arc<Mutex<PeerLinks>>,
    endpoint: Option<ProberEndpoint>,
}

/// The network namespace, and the tasks that listen in it.
#[derive(Debug)]
struct ProberEndpoint {
    lease: IpLease,
    namespace: Arc<File>,
    listeners: JoinSet<()>,
}

/// Keeps the network's verdict up to date, forever.
pub(super) async fn run(network: &Arc<ClusterNetwork>, member: &ClusterMember) {
    wait_for(&network.blocks, Reflector::is_synced).await;
    let mut changes = network.blocks.subscribe();
    let mut prober = PeerProber::default();
    let mut failures = 0;
    loop {
        let round = prober.round(network, member).await;
        failures = if round.is_err() { failures + 1 } else { 0 };
        let verdict = match round {
            Ok(()) => lock(&prober.links).verdict(),
            Err(_) if failures < SETUP_FAILURES_MAX => NetworkVerdict::Undecided,
            Err(error) => NetworkVerdict::Degraded(HostProblem {
                reason: "ProbeSetupFailed",
                message: format!("the agent cannot probe the Pod network ({error})"),
                remedy: "remove the cause, and check the host with `stoa doctor`".to_owned(),
            }),
        };
        if *network.verdict.borrow() != verdict {
            network.verdict.send_replace(verdict);
        }
        if lock(&prober.links).needs_vxlan() {
            Box::pin(network.fall_back_to_vxlan(member)).await;
        }
        if failures == 1 || lock(&prober.links).has_new_failure() {
            sleep(RETRY_INTERVAL).await;
        } else if failures == 0 && prober.endpoint.is_none() {
            // There is no peer. Waiting fails only without a sender.
            drop(changes.changed().await);
        } else {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

impl PeerProber {
    async fn round(
        &mut self,
        network: &Arc<ClusterNetwork>,
        member: &ClusterMember,
    ) -> io::Result<()> {
        let peers = sample(network, member).await?;
        if peers.is_empty() {
            *self = Self::default();
            return Ok(());
        }
        let endpoint = self.ensure_endpoint(network).await?;
        let mtu = endpoint.lease.mtu.unwrap_or_default();
        let mut probes = JoinSet::new();
        for peer in peers {
            let probe = PeerProbe {
                network: Arc::clone(network),
                client: member.client.clone(),
                namespace: Arc::clone(&endpoint.namespace),
                mtu,
                peer,
            };
            probes.spawn(probe.observe());
        }
        let round: io::Result<Vec<_>> = probes.join_all().await.into_iter().collect();
        lock(&self.links).observe(round?);
        Ok(())
    }

    async fn ensure_endpoint(
        &mut self,
        network: &Arc<ClusterNetwork>,
    ) -> io::Result<&ProberEndpoint> {
        let network = Arc::clone(network);
        let read = spawn_blocking(move || {
            let mtu = network.pod_mtu();
            let lease = mtu.and_then(|mtu| network.bridge().probe_lease(mtu));
            let lease = lease.ok_or_else(|| io::Error::other("it has no bridge or no routes"))?;
            bridge::is_connected(&lease).map(|is_connected| (lease, is_connected))
        });
        let (lease, is_connected) = read.await??;
        let endpoint = match self.endpoint.take() {
            Some(intact) if is_connected && intact.lease == lease => intact,
            Some(_) | None => ProberEndpoint::create(lease, &self.links).await?,
        };
        Ok(self.endpoint.insert(endpoint))
    }
}

impl ProberEndpoint {
    async fn create(lease: IpLease, links: &Arc<Mutex<PeerLinks>>) -> io::Result<Self> {
        let created = spawn_blocking(move || {
            let namespace = namespace::create_unpinned(|handles| {
                bridge::connect(handles, &lease, Bandwidth::default())
            });
            namespace.map(|namespace| Self {
                lease,
                namespace: Arc::new(namespace),
                listeners: JoinSet::new(),
            })
        });
        let mut endpoint = created.await??;
        for path in [ProbePath::Current, ProbePath::Vxlan] {
            let socket = open_socket(&endpoint.namespace).await?;
            let listener = path.listen(socket, endpoint.lease.subnet)?;
            let links = Arc::clone(links);
            let judge = move |source| lock(&links).respond(source);
            endpoint.listeners.spawn(peer_probe::serve(listener, judge));
        }
        Ok(endpoint)
    }
}

/// One peer's part of a round.
struct PeerProbe {
    network: Arc<ClusterNetwork>,
    client: kube::Client,
    namespace: Arc<File>,
    mtu: u32,
    peer: SampledPeer,
}

impl PeerProbe {
    async fn observe(self) -> io::Result<(SampledPeer, PeerObservation)> {
        let mut found = PeerObservation {
            result: self.send(ProbePath::Current).await?,
            ..PeerObservation::default()
        };
        // The peer needs the route too, for the responses to its own probe by VXLAN.
        let has_vxlan = found.result != PeerProbeResult::Passed && self.add_vxlan_route().await;
        if is_lost(&found.result) {
            found.needs_vxlan = has_vxlan && !is_lost(&self.send(ProbePath::Vxlan).await?);
            found.lease = self.read_lease().await;
            debug!(
                peer = self.peer.claim.agent,
                ?found,
                "a probe of the Pod network failed"
            );
        }
        Ok((self.peer, found))
    }

    async fn send(&self, path: ProbePath) -> io::Result<PeerProbeResult> {
        let socket = open_socket(&self.namespace).await?;
        Ok(path.probe(socket, self.peer.claim.block, self.mtu).await)
    }

    /// Returns false if the operator or the kernel does not allow VXLAN.
    async fn add_vxlan_route(&self) -> bool {
        let Some(host) = self.peer.fallback else {
            return false;
        };
        let block = self.peer.claim.block;
        let added = self.network.blocking(move |network| {
            let own = network.bridge().subnet().ok_or(io::ErrorKind::NotFound)?;
            network.routes().add_probe_route(own, block, host)
        });
        added.await.is_ok()
    }

    async fn read_lease(&self) -> Option<String> {
        let leases = Api::<Lease>::namespaced(self.client.clone(), LEASE_NAMESPACE);
        let read = timeout(LEASE_TIMEOUT, Box::pin(leases.get(&self.peer.claim.agent))).await;
        read.ok()?.ok()?.metadata.resource_version
    }
}

async fn sample(network: &ClusterNetwork, member: &ClusterMember) -> io::Result<Vec<SampledPeer>> {
    // Other hosts have no route to a block without an IPv4 address, which has its own condition.
    let own = network
        .own_block(member)
        .filter(|own| own.state.is_some() && own.host.is_some_and(|host| !host.is_loopback()));
    let Some(own) = own else {
        return Ok(Vec::new());
    };
    let local = spawn_blocking(|| NetlinkSocket::route()?.host_addresses()).await??;
    Ok(peer_links::sample(&own, network.claimed_blocks(), &local))
}

async fn open_socket(file: &Arc<File>) -> io::Result<TcpSocket> {
    let file = Arc::clone(file);
    spawn_blocking(move || namespace::within(&file, TcpSocket::new_v4)).await?
}

/// Whether this probe's own packets did not get through.
fn is_lost(result: &PeerProbeResult) -> bool {
    matches!(result, PeerProbeResult::Failed(fault) if *fault != PeerFault::Inbound)
}

fn lock(links: &Mutex<PeerLinks>) -> MutexGuard<'_, PeerLinks> {
    links.lock().unwrap_or_else(PoisonError::into_inner)
}
