//! Peer ping: pings every other member four times a second, so that a leader or follower detects a
//! network partition within 2 s.
//!
//! A ping needs both directions of the network and a running process. So both sides detect a
//! one-way partition, and the other members detect a frozen process. Raft heartbeats cannot do
//! that: only the leader sends them, and a follower that receives none may still be elected. Each
//! peer has a dedicated connection, so that no write delays a ping.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use stoa_log_throttle::LogThrottle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::edge::core::ReplicaCore;
use crate::edge::link::PeerLink;
use crate::edge::peers::LinkPurpose;
use crate::error::TxnError;
use crate::item::NodeId;
use crate::member::{RaftNode, RaftRole, Reachability};
use crate::reach::{MISSED_PINGS_MAX, PeerReachability};
use crate::wire::{PeerRequest, PeerResponse};

/// Interval between pings to a member.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// After this long without a response, the ping is retried on a new connection. TCP backs off
/// exponentially, so an old connection stays silent for seconds after a partition heals.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader that a quorum acknowledged within this time is not partitioned, even if pings are late.
const QUORUM_ACK_AGE_MAX: Duration = Duration::from_millis(1_250);

/// The ping state of another member.
struct PingedPeer {
    node: RaftNode,
    /// Ping intervals since its last response. Counted rather than timed, so that a freeze of this
    /// process is not blamed on peers.
    missed: Arc<AtomicU32>,
    /// The ping task, which is aborted on drop.
    _ping_task: JoinSet<()>,
}

type PingedPeers = BTreeMap<NodeId, PingedPeer>;

/// Publishes which members this replica can reach, until Raft shuts down.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut server = core.raft.server_metrics();
    let recovered = Arc::new(Notify::new());
    let mut peers = PingedPeers::new();
    let mut throttle = LogThrottle::new();
    let mut beat = tokio::time::interval(PING_INTERVAL);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        sync_peers(&core, &mut peers, &recovered);
        let now = core.reachability(&peers);
        log_unreachable(&now, &mut throttle);
        core.published.reach.send_if_modified(|known| {
            let is_new = *known != now;
            *known = now;
            is_new
        });
        if peers.is_empty() {
            // A single replica has no peers to ping, and need not wake up.
            if server.changed().await.is_err() {
                return;
            }
            continue;
        }
        tokio::select! {
            _ = beat.tick() => for peer in peers.values() {
                peer.missed.fetch_add(1, Ordering::Relaxed);
            },
            () = recovered.notified() => {}
            changed = server.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Starts pinging new members, and stops pinging those that left or moved.
fn sync_peers(core: &Arc<ReplicaCore>, peers: &mut PingedPeers, recovered: &Arc<Notify>) {
    let membership = core.membership();
    peers.retain(|id, peer| core.peer_node(*id).as_ref() == Some(&peer.node));
    for (id, _) in membership.nodes() {
        if *id != core.id
            && !peers.contains_key(id)
            && let Some(node) = core.peer_node(*id)
        {
            peers.insert(*id, PingedPeer::new(core, *id, &node, recovered));
        }
    }
}

impl PingedPeer {
    fn new(core: &Arc<ReplicaCore>, id: NodeId, node: &RaftNode, recovered: &Arc<Notify>) -> Self {
        let missed = Arc::new(AtomicU32::new(0));
        let mut ping_task = JoinSet::new();
        let signals = (Arc::clone(&missed), Arc::clone(recovered));
        ping_task.spawn(ping_loop(
            Arc::clone(core),
            id,
            node.peer_addr.clone(),
            signals,
        ));
        Self {
            node: node.clone(),
            missed,
            _ping_task: ping_task,
        }
    }

    fn is_silent(&self) -> bool {
        self.missed.load(Ordering::Relaxed) >= MISSED_PINGS_MAX
    }
}

/// Pings one member forever. Each response resets its count, and the first one after an outage is
/// signalled immediately.
async fn ping_loop(
    core: Arc<ReplicaCore>,
    id: NodeId,
    addr: String,
    signals: (Arc<AtomicU32>, Arc<Notify>),
) {
    let (missed, recovered) = signals;
    loop {
        let link = core.peers.link(LinkPurpose::Heartbeat, id, &addr);
        while ping(&core, &link).await {
            if missed.swap(0, Ordering::Relaxed) >= MISSED_PINGS_MAX {
                recovered.notify_one();
            }
            tokio::time::sleep(PING_INTERVAL).await;
        }
        drop(link);
        core.records.record_no_response(id);
        tokio::time::sleep(PING_INTERVAL).await;
    }
}

async fn ping(core: &ReplicaCore, link: &PeerLink) -> bool {
    let sent = Instant::now();
    match link.request(PeerRequest::Status, PING_TIMEOUT).await {
        Ok(PeerResponse::Status(status, _, Some(condition), Some(report)))
            if status.role != RaftRole::Stopped =>
        {
            core.conditions.record(&status, condition, sent);
            core.records.record_status(&status, &report);
            true
        }
        Ok(_) | Err(_) => false,
    }
}

/// Logs unreachable members, with throttling, and logs their recovery.
fn log_unreachable(reach: &Reachability, throttle: &mut LogThrottle<(bool, String)>) {
    let now = Instant::now().into_std();
    let members = reach.unreachable.join(", ");
    if members.is_empty() {
        if let Some(lasted) = throttle.clear(now) {
            tracing::info!(
                lasted_s = lasted.as_secs(),
                "all members are reachable again"
            );
        }
        return;
    }
    let Some(lasts) = throttle.observe((reach.majority, members.clone()), now) else {
        return;
    };
    let lasts_s = lasts.as_secs();
    if reach.majority {
        tracing::warn!(members, lasts_s, "members are unreachable");
    } else {
        tracing::warn!(
            members,
            lasts_s,
            "this server cannot reach a majority and refuses writes: members are unreachable. If they \
             have moved, restart every server with all current peer addresses in --initial-cluster, \
             and without --join"
        );
    }
}

impl ReplicaCore {
    fn reachability(&self, peers: &PingedPeers) -> Reachability {
        let membership = self.membership();
        let (leader, leads, is_acknowledged) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            let acknowledged = now.last_quorum_acked.as_ref();
            (
                now.current_leader,
                now.state == ServerState::Leader,
                acknowledged.is_some_and(|at| at.elapsed() < QUORUM_ACK_AGE_MAX),
            )
        };
        let missed = peers.iter();
        let missed = missed.map(|(id, peer)| (*id, peer.missed.load(Ordering::Relaxed)));
        let peer_reach = PeerReachability {
            me: self.id,
            configs: membership.membership().get_joint_config(),
            leader,
            missed: missed.collect(),
        };
        let silent = peers.values().filter(|peer| peer.is_silent());
        // After a partition, the others may have elected another leader. This one resumes only once
        // they acknowledge it again.
        let is_doubtful = leads && !self.published.reach.borrow().majority;
        Reachability {
            majority: is_acknowledged || (!is_doubtful && peer_reach.has_quorum()),
            unreachable: silent.map(|peer| peer.node.name.clone()).collect(),
        }
    }

    /// Returns the error for requests that need a majority, if none is reachable.
    pub(crate) fn partition_error(&self) -> Option<TxnError> {
        let reach = self.published.reach.borrow();
        (!reach.majority).then(|| TxnError::CutOff {
            unreachable: reach.unreachable.clone(),
        })
    }
}
