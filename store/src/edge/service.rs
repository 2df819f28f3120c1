//! The background tasks of a running replica, and graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::edge::alarm;
use crate::edge::checkpoints;
use crate::edge::core::ReplicaCore;
use crate::edge::engine::StoreRuntime;
use crate::edge::follower_commit;
use crate::edge::handover;
use crate::edge::identity;
use crate::edge::leader_watch;
use crate::edge::low_disk;
use crate::edge::membership;
use crate::edge::membership_check;
use crate::edge::moved_peers;
use crate::edge::peer_ping;
use crate::edge::propose::{self, Proposer};
use crate::edge::queues::{QueuedTxn, ReadIndex};
use crate::edge::reads;
use crate::error::TxnError;
use crate::item::NodeId;
use crate::member::RaftLeadership;
use crate::raft::Membership;
use crate::wire::{MemberChange, PeerRequest};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs a replica. Dropping it without running it ends the replica as a crash would.
#[derive(Debug)]
pub struct Service {
    core: Arc<ReplicaCore>,
    tasks: ReplicaTasks,
    stop: CancellationToken,
    /// Dropped last, after everything that runs on it has been cancelled.
    _runtime: StoreRuntime,
}

/// The tasks that `start` spawned on the store's runtime.
pub(crate) struct RunningReplica {
    pub(crate) core: Arc<ReplicaCore>,
    pub(crate) tasks: ReplicaTasks,
    pub(crate) stop: CancellationToken,
}

/// The replica's own tasks.
#[derive(Debug)]
pub(crate) struct ReplicaTasks(JoinSet<()>);

impl Service {
    pub(crate) fn new(running: RunningReplica, runtime: StoreRuntime) -> Self {
        let RunningReplica { core, tasks, stop } = running;
        Self {
            core,
            tasks,
            stop,
            _runtime: runtime,
        }
    }

    /// Runs until `shutdown` is cancelled, then transfers leadership and stops gracefully. Returns
    /// an error if the replica had to stop on its own, e.g. because its log cannot be written.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), TxnError>> {
        Box::pin(async move {
            let failed = tokio::select! {
                () = shutdown.cancelled() => None,
                reason = self.core.wait_for_failure() => Some(reason),
            };
            if failed.is_none() {
                self.core.hand_over_before_stop().await;
            }
            let reason = failed
                .clone()
                .unwrap_or_else(|| TxnError::Stopped("it was shut down".into()));
            self.core.stop_cause.set(reason);
            self.stop.cancel();
            if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.core.raft.shutdown())
                .await
                .is_err()
            {
                tracing::warn!("consensus did not stop in time");
            }
            self.core.log.close();
            // On return, the data directory is free for the next start.
            if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.core.log.closed())
                .await
                .is_err()
            {
                tracing::warn!("the log was not released in time");
            }
            self.tasks.0.shutdown().await;
            self.core.checkpointer.wait_idle().await;
            failed.map_or(Ok(()), Err)
        })
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.stop.cancel();
        self.core.log.close();
    }
}

impl ReplicaTasks {
    pub(crate) fn spawn(
        core: &Arc<ReplicaCore>,
        proposed: mpsc::Receiver<QueuedTxn>,
        readers: mpsc::Receiver<ReadIndex>,
        leads: watch::Sender<RaftLeadership>,
        listed: Vec<(String, String)>,
        stop: CancellationToken,
    ) -> Self {
        let mut tasks = JoinSet::new();
        let proposer = Proposer {
            raft: core.raft.clone(),
            stop_cause: Arc::clone(&core.stop_cause),
            metrics: core.metrics.clone(),
            fast_path: core.fast_path.clone(),
        };
        tasks.spawn(propose::run(proposer, proposed));
        tasks.spawn(reads::run(Arc::clone(core), readers));
        tasks.spawn(watch_server(Arc::clone(core), leads));
        tasks.spawn(leader_watch::run(Arc::clone(core)));
        tasks.spawn(peer_ping::run(Arc::clone(core)));
        tasks.spawn(moved_peers::run(Arc::clone(core), listed));
        tasks.spawn(alarm::run(Arc::clone(core)));
        tasks.spawn(membership_check::run(Arc::clone(core)));
        tasks.spawn(checkpoints::run(Arc::clone(core)));
        tasks.spawn(Arc::clone(&core.published).expire_history());
        tasks.spawn(announce(Arc::clone(core)));
        tasks.spawn(low_disk::run(core.space.clone()));
        tasks.spawn(handover::run(Arc::clone(core)));
        tasks.spawn(follower_commit::run(Arc::clone(core)));
        tasks.spawn(membership::run_controller(Arc::clone(core), stop));
        Self(tasks)
    }
}

impl ReplicaCore {
    /// Completes when Raft has stopped on its own, or this replica was halted.
    async fn wait_for_failure(&self) -> TxnError {
        tokio::select! {
            () = self.stop_cause.halted() => self.stopped_error(&"it was halted"),
            reason = self.wait_for_raft_failure() => reason,
        }
    }

    async fn wait_for_raft_failure(&self) -> TxnError {
        // Watch the server metrics, which change only with leadership and membership and close when
        // Raft stops. The full metrics change with every message, and would wake the caller's
        // runtime on each write.
        let mut server = self.raft.server_metrics();
        while server.changed().await.is_ok() {}
        let running = self.raft.metrics().borrow_watched().running_state.clone();
        match running {
            Err(fatal) => self.stopped_error(&fatal),
            Ok(()) => self.stopped_error(&"consensus ended"),
        }
    }

    fn publish_addresses(&self, membership: &Membership) {
        let nodes = membership.nodes();
        let stored = nodes.map(|(id, it)| (*id, it.peer_addr.clone())).collect();
        self.addresses
            .send_modify(|addresses| addresses.set_stored(stored));
    }

    fn log_leadership(&self, now: RaftLeadership, last_leader: &mut Option<NodeId>) {
        let RaftLeadership {
            epoch,
            leader,
            is_local,
        } = now;
        tracing::debug!(epoch, leader, is_local, "leadership");
        // Remember the last leader while there is none, because it may be re-elected.
        if leader.is_some() && *last_leader != leader {
            *last_leader = leader;
            self.metrics.leader_changed();
            let leader = leader.map(|id| self.name_of(id)).unwrap_or_default();
            tracing::info!(epoch, leader, is_local, "a replica leads");
        }
    }
}

/// Publishes the leader, and persists the peers' addresses. A partitioned replica publishes no
/// leader, because it cannot know the current one.
async fn watch_server(core: Arc<ReplicaCore>, leads: watch::Sender<RaftLeadership>) {
    let mut metrics = core.raft.server_metrics();
    let mut peers = Vec::new();
    let mut led_by = None;
    let mut reach = core.published.reach.subscribe();
    loop {
        let is_cut_off = !reach.borrow_and_update().majority;
        let (now, members) = {
            let server = metrics.borrow_watched();
            let leader = server.current_leader.filter(|_leader| !is_cut_off);
            let is_local = server.state == ServerState::Leader && leader == Some(core.id);
            let epoch = server.vote.leader_id.term;
            // Ticks only start elections and send heartbeats, so a leader without peers needs none.
            // A learner, or a member whose addition or removal is not committed, is a peer.
            let has_peers = [
                &server.membership_config,
                &server.committed_membership_config,
            ]
            .iter()
            .any(|members| members.nodes().any(|(id, _)| *id != core.id));
            core.raft.runtime_config().tick(has_peers || !is_local);
            core.publish_addresses(&server.membership_config);
            (
                RaftLeadership {
                    epoch,
                    leader,
                    is_local,
                },
                server.committed_membership_config.clone(),
            )
        };
        if leads.send_if_modified(|known| std::mem::replace(known, now) != now) {
            core.log.set_leader_mode(now.is_local);
            core.log_leadership(now, &mut led_by);
        }
        let is_joint = members.membership().get_joint_config().len() > 1;
        let voters = members.voter_ids().filter(|id| *id != core.id).collect();
        core.fast_path.set_voters((!is_joint).then_some(voters));
        let servers: Vec<String> = members.nodes().map(|(_, it)| it.api_addr.clone()).collect();
        core.published.servers.send_if_modified(|known| {
            let is_new = *known != servers;
            *known = servers;
            is_new
        });
        let others = members.nodes().filter(|(id, _)| **id != core.id);
        let others: Vec<String> = others.map(|(_, node)| node.peer_addr.clone()).collect();
        if !others.is_empty() && others != peers {
            if let Err(error) = identity::write_peers(&core.data_dir, &others, &core.faults) {
                tracing::warn!(%error, "the peers' addresses cannot be saved");
            }
            peers = others;
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                return;
            },
            // The core owns the sender, so this cannot fail.
            _ = reach.changed() => {}
        }
    }
}

/// Keeps reporting this replica's addresses to all members, of which only the leader acts. A replica
/// that is listed at a wrong address receives nothing, so it knows neither that, nor who leads.
async fn announce(core: Arc<ReplicaCore>) {
    let change = MemberChange::Announce(core.id, core.me.clone());
    let mut leadership = core.leadership.clone();
    loop {
        let membership = core.membership();
        if leadership.borrow_and_update().is_local {
            core.apply_member_change(change.clone()).await.ok();
        } else {
            let others = membership.nodes().filter(|(id, _)| **id != core.id);
            let links: Vec<_> = others
                .filter_map(|(id, _)| core.control_link(*id))
                .collect();
            let request = || PeerRequest::Change(change.clone());
            join_all(
                links
                    .iter()
                    .map(|link| link.request(request(), ANNOUNCE_INTERVAL)),
            )
            .await;
        }
        let interval = if membership.get_node(&core.id) == Some(&core.me) {
            ANNOUNCE_INTERVAL
        } else {
            ANNOUNCE_RETRY
        };
        if let Ok(Err(_ended)) = tokio::time::timeout(interval, leadership.changed()).await {
            return;
        }
    }
}
