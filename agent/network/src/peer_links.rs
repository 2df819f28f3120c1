//! Chooses the peers that an agent probes, and judges the results: whether this host's Pod network
//! is degraded, and whether VXLAN carries what direct routes do not.
//!
//! Silence proves nothing, because the peer may be dead. A failure counts only together with a new
//! sign of that peer's life.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::mem;
use std::net::Ipv4Addr;

use stoa_manifests::kinds::agent::PEER_UNREACHABLE;
use stoa_manifests::kinds::pod_network::{PodBlockState, PodRouting};
use stoa_runtime::host_problem::HostProblem;

use crate::link::HostAddress;
use crate::peers::{ClaimedBlock, PeerRoute};
use crate::route::VXLAN_PORT;
use crate::subnet::Subnet;

/// Peers on each side of the agent's block. With two, one broken peer is a minority.
const NEIGHBOURS: usize = 2;

/// Results in a row before a host acts on most of its links. A peer that restarts can show life
/// once as it stops, and once before it listens.
const MAJORITY_ROUNDS: u32 = 3;

/// The same for a single link. A host whose links all fail has acted by then, even if its peers
/// must first notice, and then confirm, a fault that only they see.
const MINORITY_ROUNDS: u32 = 4 * MAJORITY_ROUNDS;

/// The result of one probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PeerProbeResult {
    /// The peer's agent has received the packet, and knows of no fault.
    Passed,
    /// The peer's kernel has received the packet. Its agent is busy, or unsure of the other direction.
    #[default]
    Inconclusive,
    /// The packets did not get through.
    Failed(PeerFault),
}

/// What does not get through between two hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerFault {
    /// No TCP connection, with this error.
    Connection(String),
    /// A connection opens, but a packet of this size is not acknowledged.
    FullPacket(u32),
    /// The peer's probes of this host fail.
    Inbound,
}

impl PeerFault {
    /// Describes the fault between this host and that of the agent `peer`.
    /// `is_forced_direct` says that one of them has `--pod-routing direct`. Other hosts try VXLAN by themselves.
    #[must_use]
    pub fn problem(&self, peer: &str, is_forced_direct: bool) -> HostProblem {
        let mut open = format!(
            "allow {VXLAN_PORT}/UDP and the Pod range in the firewalls of both hosts and between them"
        );
        if is_forced_direct {
            open += ". If the network passes only the hosts' own addresses, change --pod-routing from direct to vxlan";
        }
        let (message, remedy) = match self {
            Self::Connection(error) => (
                format!("this host cannot connect to the Pods of {peer} ({error})"),
                open,
            ),
            Self::Inbound => (format!("{peer} cannot reach the Pods of this host"), open),
            Self::FullPacket(bytes) => (
                format!("packets of {bytes} bytes to the Pods of {peer} are lost"),
                "set the MTU of the hosts' links to what the network carries, and replace the Pods"
                    .to_owned(),
            ),
        };
        HostProblem {
            reason: PEER_UNREACHABLE,
            message,
            remedy,
        }
    }
}

/// A peer in the sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SampledPeer {
    pub(crate) claim: ClaimedBlock,
    /// The peer's host, if the route to it is direct and no operator has chosen that.
    pub(crate) fallback: Option<Ipv4Addr>,
    is_forced_direct: bool,
}

/// What one round has found out about one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerObservation {
    pub(crate) result: PeerProbeResult,
    /// Whether the probe failed on the direct route, and got through by VXLAN.
    pub(crate) needs_vxlan: bool,
    /// The version of the peer's Lease, which its heartbeats renew. It is read only after a failure.
    pub(crate) lease: Option<String>,
}

/// What the probes say about this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum NetworkVerdict {
    /// The condition stays as it is.
    #[default]
    Undecided,
    Healthy,
    Degraded(HostProblem),
}

/// The links to the sampled peers, by their blocks.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks(BTreeMap<Subnet, (SampledPeer, LinkHistory)>);

/// The results since a link last passed.
#[derive(Debug, Default)]
struct LinkHistory {
    last: PeerProbeResult,
    rounds: u32,
    /// The failures that came with a sign of life.
    confirmed: u32,
    vxlan_rounds: u32,
    lease: Option<String>,
    /// Whether a probe has come from the peer since the last round.
    has_probed: bool,
}

/// Returns the neighbours of `own` in the ring of blocks, so a host is probed by those that it probes.
pub(crate) fn sample(
    own: &ClaimedBlock,
    all: Vec<ClaimedBlock>,
    local: &[HostAddress],
) -> Vec<SampledPeer> {
    let candidate = |claim: ClaimedBlock| {
        let host = claim.remote_host(local)?;
        let may_fall_back = [own.routing, claim.routing] == [PodRouting::Auto; 2]
            && claim.route(own.routing, local) == Some(PeerRoute::Direct(host));
        let fallback = may_fall_back.then_some(host);
        let is_forced_direct = [own.routing, claim.routing].contains(&PodRouting::Direct);
        (claim.state? != PodBlockState::Unreachable).then_some(SampledPeer {
            claim,
            fallback,
            is_forced_direct,
        })
    };
    let mut ring: Vec<_> = all.into_iter().filter_map(candidate).collect();
    ring.sort_by_key(|peer| (peer.claim.block < own.block, peer.claim.block));
    let mut chosen = ends(&ring);
    // Two hosts that still route directly must find each other among any number that use VXLAN.
    ring.retain(|peer| peer.fallback.is_some());
    chosen.extend(ends(&ring));
    chosen.sort_by_key(|peer| peer.claim.block);
    chosen.dedup();
    chosen
}

fn ends(ring: &[SampledPeer]) -> Vec<SampledPeer> {
    let last = ring.iter().rev().take(NEIGHBOURS);
    ring.iter().take(NEIGHBOURS).chain(last).cloned().collect()
}

impl PeerLinks {
    /// Takes the results of a round, and forgets the peers that it did not include.
    pub(crate) fn observe(&mut self, round: Vec<(SampledPeer, PeerObservation)>) {
        let mut before = mem::take(&mut self.0);
        for (peer, observation) in round {
            // The results of another route say nothing about this one.
            let known = before.remove(&peer.claim.block);
            let known = known.filter(|(old, _)| old.fallback == peer.fallback);
            let mut history = known.map(|(_, history)| history).unwrap_or_default();
            history.observe(observation);
            self.0.insert(peer.claim.block, (peer, history));
        }
    }

    /// Records a probe from this address, and returns the result that its sender should have.
    pub(crate) fn respond(&mut self, source: Ipv4Addr) -> PeerProbeResult {
        let mut links = self.0.iter_mut();
        let Some((block, (_, link))) = links.find(|(block, _)| block.offset(source).is_some())
        else {
            return PeerProbeResult::Passed;
        };
        // `stoa doctor` sends from the gateway, also while the agent is stopped.
        link.has_probed |= source == block.network();
        match link.fault() {
            None | Some(PeerFault::Inbound) => PeerProbeResult::Passed,
            Some(_) if link.confirmed < MAJORITY_ROUNDS => PeerProbeResult::Inconclusive,
            Some(_) => PeerProbeResult::Failed(PeerFault::Inbound),
        }
    }

    /// Whether a link has just stopped passing, so that the next round should come soon.
    pub(crate) fn has_new_failure(&self) -> bool {
        let is_new = |link: &LinkHistory| (1..=MAJORITY_ROUNDS).contains(&link.rounds);
        self.0.values().any(|(_, link)| is_new(link))
    }

    /// Whether this host should change to VXLAN.
    pub(crate) fn needs_vxlan(&self) -> bool {
        let direct = self.0.values().filter(|(peer, _)| peer.fallback.is_some());
        let rounds: Vec<u32> = direct.map(|(_, link)| link.vxlan_rounds).collect();
        let count = |least| rounds.iter().filter(|own| **own >= least).count();
        2 * count(MAJORITY_ROUNDS) > rounds.len() || count(MINORITY_ROUNDS) > 0
    }

    pub(crate) fn verdict(&self) -> NetworkVerdict {
        let is_majority = |count: usize| 2 * count > self.0.len();
        let mut suspects: Vec<_> = self.0.values().collect();
        suspects.retain(|(_, link)| link.last != PeerProbeResult::Passed);
        let mut broken = problems(&suspects, MAJORITY_ROUNDS);
        if is_majority(broken.len()) {
            return NetworkVerdict::Degraded(HostProblem {
                reason: "MostPeersUnreachable",
                ..broken.swap_remove(0)
            });
        }
        if !is_majority(suspects.len()) {
            // Such a peer reports the fault as its own.
            suspects.retain(|(peer, _)| peer.claim.state != Some(PodBlockState::Degraded));
        }
        match problems(&suspects, MINORITY_ROUNDS).pop() {
            Some(problem) => NetworkVerdict::Degraded(problem),
            None if suspects.is_empty() => NetworkVerdict::Healthy,
            None => NetworkVerdict::Undecided,
        }
    }
}

/// Describes the links that have at least this many confirmed failures.
fn problems(links: &[&(SampledPeer, LinkHistory)], least: u32) -> Vec<HostProblem> {
    let broken = links.iter().filter(|(_, link)| link.confirmed >= least);
    broken
        .filter_map(|(peer, link)| {
            Some(
                link.fault()?
                    .problem(&peer.claim.agent, peer.is_forced_direct),
            )
        })
        .collect()
}

impl LinkHistory {
    const fn fault(&self) -> Option<&PeerFault> {
        match &self.last {
            PeerProbeResult::Failed(fault) => Some(fault),
            PeerProbeResult::Passed | PeerProbeResult::Inconclusive => None,
        }
    }

    fn observe(&mut self, new: PeerObservation) {
        self.rounds += 1;
        self.vxlan_rounds = if new.needs_vxlan {
            self.vxlan_rounds + 1
        } else {
            0
        };
        let is_renewed = self.lease.is_some() && new.lease.is_some() && self.lease != new.lease;
        self.lease = new.lease.or(self.lease.take());
        let is_alive = mem::take(&mut self.has_probed) || is_renewed;
        match &new.result {
            PeerProbeResult::Passed => *self = Self::default(),
            PeerProbeResult::Inconclusive => self.confirmed = 0,
            // The change to VXLAN is about to repair it.
            PeerProbeResult::Failed(_) if (1..=MINORITY_ROUNDS).contains(&self.vxlan_rounds) => {}
            PeerProbeResult::Failed(PeerFault::Connection(_)) => {
                self.confirmed += u32::from(is_alive);
            }
            // The peer has accepted the connection.
            PeerProbeResult::Failed(PeerFault::FullPacket(_) | PeerFault::Inbound) => {
                self.confirmed += 1;
            }
        }
        self.last = new.result;
    }
}
