//! The state shared by all parts of a running replica.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::state_machine::RaftHandle;
use crate::edge::alarm_state::DivergenceAlarm;
use crate::edge::checkpoint::Checkpointer;
use crate::edge::condition::ReplicaConditions;
use crate::edge::confirmations::LeaderConfirmations;
use crate::edge::fast_path::QuorumFastPath;
use crate::edge::holds::LogPins;
use crate::edge::idle_poll::IdlePoll;
use crate::edge::link::PeerLink;
use crate::edge::log::LogStore;
use crate::edge::metrics::Metrics;
use crate::edge::options::StoreLimits;
use crate::edge::peer_records::PeerRecords;
use crate::edge::peers::{LinkPurpose, PeerAddresses, PeerDialer};
use crate::edge::published::PublishedState;
use crate::edge::queues::{LatestLeaderNotice, QueuedTxn, ReadIndex};
use crate::edge::split_records::SplitRecords;
use crate::edge::state::ValueMemoryPolicy;
use crate::edge::wal::pool::LogSpace;
use crate::error::TxnError;
use crate::faults::Faults;
use crate::health::{HealthInputs, SYNC_DURATION_MAX, StoreHealth};
use crate::item::NodeId;
use crate::leader_choice::{ClockAgreement, ControllerState, LeadershipObstacles};
use crate::member::{RaftLeadership, RaftNode, RaftRole, ReplicaStatus};
use crate::raft::Membership;
use crate::slot::ResidentValue;
use crate::wire::ReplicaCondition;

/// Handles opaque calls while this replica is the leader.
pub type LeaderHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// One running replica.
pub(crate) struct ReplicaCore {
    pub(crate) id: NodeId,
    pub(crate) me: RaftNode,
    pub(crate) cluster_id: u128,
    pub(crate) data_dir: PathBuf,
    pub(crate) limits: StoreLimits,
    pub(crate) raft: RaftHandle,
    pub(crate) log: LogStore,
    /// How much disk space the log has.
    pub(crate) space: watch::Receiver<LogSpace>,
    pub(crate) peers: PeerDialer,
    /// Where the other members are dialled.
    pub(crate) addresses: watch::Sender<PeerAddresses>,
    pub(crate) records: Arc<PeerRecords>,
    /// The names of the first members. Empty if this replica joined later.
    pub(crate) founder_names: Vec<String>,
    pub(crate) has_cluster_mismatch: AtomicBool,
    pub(crate) splits: SplitRecords,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) proposals: mpsc::Sender<QueuedTxn>,
    pub(crate) reads: mpsc::Sender<ReadIndex>,
    pub(crate) leadership: watch::Receiver<RaftLeadership>,
    pub(crate) handler: RwLock<Option<LeaderHandler>>,
    pub(crate) stop_cause: Arc<StopCause>,
    pub(crate) faults: Faults,
    pub(crate) alarm: DivergenceAlarm,
    pub(crate) conditions: ReplicaConditions,
    pub(crate) metrics: Metrics,
    pub(crate) fast_path: QuorumFastPath,
    pub(crate) confirmations: LeaderConfirmations,
    pub(crate) log_pins: LogPins,
    pub(crate) idle_poll: IdlePoll,
    pub(crate) leader_notice: LatestLeaderNotice,
    /// Held during a membership change. A change of voters takes two entries, and fails if another
    /// change comes between them.
    pub(crate) changing_members: tokio::sync::Mutex<()>,
}

/// Values to drop before yielding to other tasks.
const DROP_BATCH: usize = 64;

async fn drop_in_batches(mut freed: Vec<ResidentValue>) {
    while !freed.is_empty() {
        freed.truncate(freed.len().saturating_sub(DROP_BATCH));
        tokio::task::yield_now().await;
    }
}

/// Why the replica stopped, once it has.
#[derive(Debug, Default)]
pub(crate) struct StopCause {
    cause: Mutex<Option<TxnError>>,
    halted: CancellationToken,
}

impl StopCause {
    pub(crate) fn set(&self, error: TxnError) {
        let mut fault = self.cause.lock().unwrap_or_else(PoisonError::into_inner);
        // The first cause wins, with one exception: the log writer may learn that its other half
        // failed before it learns why.
        if fault.is_none() || error == TxnError::DiskFull {
            *fault = Some(error);
        }
    }

    /// Stops the replica for a reason that Raft itself would not stop for.
    pub(crate) fn halt(&self, error: TxnError) {
        self.set(error);
        self.halted.cancel();
    }

    /// Completes once `halt` has been called.
    pub(crate) async fn halted(&self) {
        self.halted.cancelled().await;
    }

    pub(crate) fn get(&self) -> Option<TxnError> {
        self.cause
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the budget and callbacks for in-memory values. An unreadable value on disk stops the
    /// replica. Values are dropped on the store's runtime, which allocated them, because the
    /// allocator frees memory on the allocating thread.
    pub(crate) fn value_memory_policy(self: &Arc<Self>, limits: &StoreLimits) -> ValueMemoryPolicy {
        let fault = Arc::clone(self);
        let engine = Handle::current();
        ValueMemoryPolicy {
            bytes_max: limits.resident_bytes,
            cold_prefixes: limits.cold_prefixes,
            drop_freed: Arc::new(move |freed| drop(engine.spawn(drop_in_batches(freed)))),
            on_read_error: Arc::new(move |error| {
                tracing::error!(%error, "cannot read a value; stopping this replica");
                fault.halt(TxnError::Stopped(error.to_string()));
            }),
        }
    }

    pub(crate) fn from_io_error(error: &std::io::Error) -> TxnError {
        if error.kind() == std::io::ErrorKind::StorageFull {
            TxnError::DiskFull
        } else {
            TxnError::Stopped(error.to_string())
        }
    }
}

impl std::fmt::Debug for ReplicaCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core")
            .field("id", &self.id)
            .field("me", &self.me)
            .finish_non_exhaustive()
    }
}

impl ReplicaCore {
    /// The current membership, committed or not.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone()
    }

    /// Returns the control link to another member, if its address is known.
    pub(crate) fn control_link(&self, id: NodeId) -> Option<PeerLink> {
        let membership = self.membership();
        let node = membership.get_node(&id)?;
        let addresses = self.addresses.borrow();
        let addr = addresses.resolve(id, node);
        Some(self.peers.link(LinkPurpose::Control, id, addr))
    }

    /// Returns a member, with the peer address that this replica dials.
    pub(crate) fn peer_node(&self, id: NodeId) -> Option<RaftNode> {
        let membership = self.membership();
        let node = membership.get_node(&id)?;
        let peer_addr = self.addresses.borrow().resolve(id, node).to_owned();
        Some(RaftNode {
            peer_addr,
            ..node.clone()
        })
    }

    /// Returns this replica's status.
    pub(crate) fn status(&self) -> ReplicaStatus {
        let progress = self.published.progress();
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        ReplicaStatus {
            id: self.id,
            name: self.me.name.clone(),
            role: match self.stop_cause.get() {
                Some(_) => RaftRole::Stopped,
                None => role(metrics.state),
            },
            applied_index: progress.applied_next.checked_sub(1),
            revision: progress.revision,
            digest: progress.digest,
            epoch: metrics.vote.leader_id.term,
            leader: metrics.current_leader,
            has_space: *self.space.borrow() == LogSpace::Ample,
        }
    }

    pub(crate) fn clock_agreement(&self) -> ClockAgreement {
        let membership = self.membership();
        let peers = membership
            .voter_ids()
            .filter_map(|id| self.conditions.peer(id));
        let offsets_ms: Vec<_> = peers.map(|peer| peer.offset_ms).collect();
        ClockAgreement::from_offsets(&offsets_ms, membership.voter_ids().count())
    }

    pub(crate) fn obstacles(&self) -> LeadershipObstacles {
        LeadershipObstacles {
            disk_stalled: self.metrics.log_sync_pending() > SYNC_DURATION_MAX,
            clock_skewed: matches!(self.clock_agreement(), ClockAgreement::Skewed { .. }),
            disk_full: *self.space.borrow() != LogSpace::Ample,
            controllers_failed: self.conditions.controllers() == ControllerState::Failed,
        }
    }

    pub(crate) fn condition(&self) -> ReplicaCondition {
        ReplicaCondition {
            wall_ms: self.conditions.wall_ms(),
            obstacles: self.obstacles(),
            controllers_run: self.conditions.controllers() == ControllerState::Running,
        }
    }

    /// Returns this replica's health checks.
    pub(crate) fn health(&self) -> StoreHealth {
        let metrics = self.raft.metrics();
        let committed = {
            let now = metrics.borrow_watched();
            now.cluster_committed.max(now.local_committed)
        };
        let divergence = self.alarm.get().map(|difference| difference.to_string());
        let split = self.splits.write_refusal();
        StoreHealth::from_inputs(&HealthInputs {
            stopped: self.stop_cause.get().map(|fault| fault.to_string()),
            has_leader: self.leadership.borrow().leader.is_some(),
            partition: self.partition_error().map(|cut_off| cut_off.to_string()),
            applied: self.published.progress().applied_next.saturating_sub(1),
            committed: committed.map_or(0, |at| at.index),
            divergence: divergence.or(split.map(|refusal| refusal.to_string())),
            log_space_exhausted: *self.space.borrow() == LogSpace::Exhausted,
            log_sync_pending: self.metrics.log_sync_pending(),
            clock: self.clock_agreement(),
        })
    }

    /// Returns the error to give callers after Raft has failed.
    pub(crate) fn stopped_error(&self, reason: &impl std::fmt::Display) -> TxnError {
        self.stop_cause
            .get()
            .unwrap_or_else(|| TxnError::Stopped(reason.to_string()))
    }
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Leader => RaftRole::Leader,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}
