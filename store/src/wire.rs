//! Messages between replicas, encoded with postcard. New variants are only ever appended.
//!
//! Postcard has no field names, so the types are the protocol. That includes the tag of an `Option`,
//! even where a replica always sends `Some`.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::dedupe::DedupeRecord as Remembered;
use crate::divergence::DigestSample;
use crate::error::TxnError;
use crate::image::Header;
use crate::item::{KvItem, NodeId};
use crate::leader_choice::LeadershipObstacles;
use crate::member::{NewMember, RaftNode, ReplicaStatus};
use crate::progress::DurablePoint;
use crate::raft::{LogId, Types, Vote};
use crate::split::Split;
use crate::txn::TxnOutcome;

/// The first message on every connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Goes up when old and new replicas could not understand each other any more.
    pub(crate) protocol: u16,
    /// The replica that the dialler intends to reach. An address may have been reassigned, and Raft
    /// must never talk to the wrong replica. `None` accepts any replica at the address, for cluster
    /// formation and membership checks.
    pub(crate) to: Option<(u128, NodeId)>,
}

pub(crate) const PROTOCOL: u16 = 2;

/// A request. On one connection, `Append` and snapshot requests are handled in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>, Option<CandidateClaim>),
    /// Without a claim, it only probes the log.
    PreVote(VoteRequest<Types>, Option<CandidateClaim>),
    Transfer(TransferLeaderRequest<Types>),
    Snapshot(SnapshotRequest),
    Propose(ForwardedTxn),
    ReadIndex(ReadIndexRequest),
    Status,
    Call(Bytes),
    Change(MemberChange),
    Probe(FormationProbe),
    /// Digests of the state at known indexes.
    Marks,
    /// A one-way notice from the leader.
    Stored(LeaderStoredNotice),
    /// `Check` without splits, which 0.5.0 sends and understands.
    Standing(MembershipClaim, Option<ProcessNonce>),
    /// Checks whether the sender is still a member of its cluster, and exchanges records of splits.
    Check(MembershipClaim, ProcessNonce, Vec<Split>),
}

/// A random number that a replica draws at each start. It distinguishes a copy from its original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessNonce(pub(crate) u64);

/// What a candidate adds to its request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CandidateClaim {
    pub(crate) process: ProcessNonce,
    pub(crate) candidate_has: DurablePoint,
    pub(crate) voter_had: DurablePoint,
}

/// The cluster and node id that a replica believes it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipClaim {
    pub(crate) cluster_id: u128,
    pub(crate) node_id: NodeId,
}

/// Another replica's response to that claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipReply {
    /// The responding replica's cluster.
    pub(crate) cluster_id: u128,
    pub(crate) status: MembershipStatus,
    /// What the claimant is known to have had on disk.
    pub(crate) had: DurablePoint,
    pub(crate) splits: Vec<Split>,
}

/// Whether the claimant is a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipStatus {
    /// It is a member, or not known to be otherwise.
    Member,
    /// It was removed from the cluster.
    Removed {
        /// `host:port` of the responding replica's API.
        api_addr: String,
    },
    /// Its cluster was abandoned, and this one was recovered from another member's data. Only a
    /// response to `Standing` says so.
    Superseded {
        cluster_id: u128,
        /// `host:port` of the responding replica's API.
        api_addr: String,
    },
    /// Another process runs as this member.
    Duplicate {
        /// `host:port` of that process.
        peer_addr: String,
    },
}

/// A member that requests a read index, with its vote as sampled after its readers arrived. If that
/// equals the leader's vote, the member had not voted to replace the leader, which is what a
/// heartbeat would establish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadIndexRequest {
    pub(crate) node: NodeId,
    pub(crate) vote: Vote,
}

/// A transaction that a member forwards to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedTxn {
    pub(crate) member: NodeId,
    /// The encoded transaction.
    pub(crate) txn: Bytes,
    /// The member waits for the entry itself, and needs no response once it has applied it.
    pub(crate) watches: bool,
}

/// Snapshots in both directions.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotRequest {
    /// The leader pushes: a header, then the pieces, then the vote it sends them under.
    Begin(Header),
    Piece(SnapshotPiece),
    End(Vote),
    /// A replica pulls, because its own state is damaged.
    PullBegin,
    PullNext,
}

/// A part of an image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotPiece {
    Items(Vec<KvItem>),
    Requests(Vec<Remembered>),
}

/// A response. Each variant matches one type of request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    Append(AppendEntriesResponse<Types>),
    Vote(VoteResponse<Types>),
    /// The transfer was accepted, or why not.
    Transfer(Result<(), String>),
    Snapshot(SnapshotResponse<Types>),
    Header(Header),
    /// None after the last piece.
    Piece(Option<SnapshotPiece>),
    /// The receiver has the piece.
    Taken,
    Outcome(Result<TxnOutcome, LeaderRefusal>),
    Index(Result<u64, LeaderRefusal>),
    Status(
        ReplicaStatus,
        u32,
        Option<ReplicaCondition>,
        Option<Box<ReplicaReport>>,
    ),
    Called(Result<Bytes, LeaderRefusal>),
    Changed(Result<NodeId, LeaderRefusal>),
    Probed(FormationProbeResponse),
    /// The other replica could not process the request.
    Failed(String),
    Marks(Vec<DigestSample>),
    /// Also has what the claimant is known to have had on disk.
    Standing(MembershipStatus, Option<DurablePoint>),
    Checked(MembershipReply),
}

/// What a replica adds to its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaCondition {
    /// Its wall clock, in Unix milliseconds.
    pub(crate) wall_ms: i64,
    pub(crate) obstacles: LeadershipObstacles,
    /// It leads, and its controllers run.
    pub(crate) controllers_run: bool,
}

/// What a replica adds to its status and condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) process: ProcessNonce,
    pub(crate) durable: DurablePoint,
    /// The members that do not keep up with it.
    pub(crate) behind: Vec<NodeId>,
    pub(crate) has_cluster_mismatch: bool,
}

/// Why the leader did not carry out a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaderRefusal {
    /// It is not the leader. Nothing happened; try another replica.
    NotLeader,
    /// The change may or may not have happened.
    Unknown,
    /// The change did not happen, and retrying will not help.
    Error(TxnError),
}

impl LeaderRefusal {
    /// Maps the leader's refusal for a forwarding replica. A leader that has stopped, diverged or
    /// has a full disk is not a final error, because the next leader may succeed.
    pub(crate) fn for_forwarder(self) -> Self {
        match self {
            Self::Error(
                TxnError::Stopped(_)
                | TxnError::DiskFull
                | TxnError::Diverged(_)
                | TxnError::Left(_),
            ) => Self::Unknown,
            Self::NotLeader | Self::Unknown | Self::Error(_) => self,
        }
    }
}

/// A change of the membership, carried out by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    Add(NewMember),
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
    /// A member reports its addresses.
    Announce(NodeId, RaftNode),
}

/// A request for a peer's identity during cluster formation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormationProbe {
    pub(crate) name: String,
}

/// The response to a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormationProbeResponse {
    pub(crate) node: RaftNode,
    pub(crate) nonce: u128,
    /// The cluster it belongs to, if it was formed already.
    pub(crate) formed: Option<FormedCluster>,
}

/// One of the first members, with the nonce its directory had then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) id: NodeId,
    pub(crate) node: RaftNode,
    pub(crate) nonce: u128,
}

/// A formed member's description of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormedCluster {
    pub(crate) cluster_id: u128,
    /// Empty on members that joined later.
    pub(crate) founders: Vec<Founder>,
}

/// The leader's notice that, under this vote, the entry is on its disk, and that it and the
/// recipient form a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderStoredNotice {
    pub(crate) vote: Vote,
    pub(crate) last: LogId,
}
