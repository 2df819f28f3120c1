//! What this replica remembers of each other member: its process, what it has had on disk, and its
//! lag. A member whose disk went back, or that is a copy, can learn so only from these records.
//!
//! They are in memory only. Stored records would stop servers that were all restored together, from
//! disk snapshots of slightly different times.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::edge::confirmations::LeaderConfirmations;
use crate::edge::log::LogStore;
use crate::edge::published::PublishedState;
use crate::item::NodeId;
use crate::member::ReplicaStatus;
use crate::progress::{DurablePoint, ReplicationLag};
use crate::wire::{CandidateClaim, ProcessNonce, ReplicaReport};

/// The records of all other members, and what this replica compares them with.
pub(crate) struct PeerRecords {
    /// This replica's own process.
    pub(crate) process: ProcessNonce,
    log: LogStore,
    published: Arc<PublishedState>,
    confirmations: LeaderConfirmations,
    started: Instant,
    peers: Mutex<BTreeMap<NodeId, PeerRecord>>,
}

struct PeerRecord {
    /// The process that responded to the last ping, if one did.
    process: Option<ProcessNonce>,
    durable: DurablePoint,
    lag: ReplicationLag,
}

impl std::fmt::Debug for PeerRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerRecords").finish_non_exhaustive()
    }
}

impl PeerRecords {
    pub(crate) fn new(
        process: ProcessNonce,
        log: LogStore,
        published: Arc<PublishedState>,
        confirmations: LeaderConfirmations,
    ) -> Self {
        Self {
            process,
            log,
            published,
            confirmations,
            started: Instant::now(),
            peers: Mutex::default(),
        }
    }

    /// Returns the highest point that this replica can have acknowledged. Call it after receiving
    /// the point to compare it with, so that a delayed message proves nothing.
    pub(crate) fn own_point(&self) -> DurablePoint {
        DurablePoint::upper_bound(self.log.state(), self.applied())
    }

    /// Records a member's response to a request for its status.
    pub(crate) fn record_status(&self, status: &ReplicaStatus, report: &ReplicaReport) {
        let own = self.applied();
        self.with_peer(status.id, |peer| {
            if peer.process.replace(report.process) != Some(report.process) {
                peer.lag.reset();
            }
            peer.durable = peer.durable.max(report.durable);
            peer.lag
                .observe(status.applied_index.unwrap_or(0), own, self.now_ms());
        });
    }

    pub(crate) fn record_no_response(&self, id: NodeId) {
        self.with_peer(id, |peer| peer.process = None);
    }

    /// Records that the member has voted for this replica.
    pub(crate) fn record_vote(&self, id: NodeId, term: u64) {
        let voted = DurablePoint { term, index: 0 };
        self.with_peer(id, |peer| peer.durable = peer.durable.max(voted));
    }

    /// Returns the highest point that the member is known to have had on disk.
    pub(crate) fn acknowledged(&self, id: NodeId) -> DurablePoint {
        let reported = self.with_peer(id, |peer| peer.durable);
        reported.max(self.confirmations.stored(id))
    }

    /// Returns true if a process other than this one responded to the last ping of the member.
    pub(crate) fn has_other_process(&self, id: NodeId, process: ProcessNonce) -> bool {
        self.with_peer(id, |peer| peer.process.is_some_and(|it| it != process))
    }

    pub(crate) fn is_behind(&self, id: NodeId) -> bool {
        self.with_peer(id, |peer| peer.lag.is_behind(self.now_ms()))
    }

    /// Returns what this replica adds to its request for the voter's vote.
    pub(crate) fn candidacy(&self, voter: NodeId) -> CandidateClaim {
        CandidateClaim {
            process: self.process,
            candidate_has: self.own_point(),
            voter_had: self.acknowledged(voter),
        }
    }

    fn applied(&self) -> u64 {
        self.published.progress().applied_next.saturating_sub(1)
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn with_peer<T>(&self, id: NodeId, access: impl FnOnce(&mut PeerRecord) -> T) -> T {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        access(peers.entry(id).or_insert_with(|| PeerRecord {
            process: None,
            durable: DurablePoint::default(),
            lag: ReplicationLag::new(self.now_ms()),
        }))
    }
}
