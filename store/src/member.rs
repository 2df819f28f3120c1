//! Members of the cluster as others see them, and what a replica reports of itself.

use serde::{Deserialize, Serialize};

use crate::item::{NodeId, Revision};
use crate::leader_choice::LeadershipObstacles;

/// Where others reach a replica. It is part of the replicated membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftNode {
    /// Unique name given by the operator.
    pub name: String,
    /// `host:port` for other replicas.
    pub peer_addr: String,
    /// `host:port` of its API.
    pub api_addr: String,
}

impl std::fmt::Display for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.name, self.peer_addr)
    }
}

/// A replica's role in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRole {
    /// Orders writes.
    Leader,
    /// Votes and follows.
    Follower,
    /// Is requesting votes.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// It has stopped.
    Stopped,
    /// Did not respond.
    Unreachable,
}

/// Who leads. `epoch` is the Raft term: it only grows, and one epoch has at most one leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLeadership {
    /// The Raft term.
    pub epoch: u64,
    /// The leader, when known.
    pub leader: Option<NodeId>,
    /// True when it is this replica.
    pub is_local: bool,
}

/// Whether this replica can reach a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reachability {
    /// Becomes false within 2 s of losing contact with a majority of the voters, and true within 1
    /// s of regaining it. Also false if the leader that the others follow has been unreachable for
    /// 3 s. While false, writes and linearizable reads fail immediately.
    pub majority: bool,
    /// The names of the unreachable members.
    pub unreachable: Vec<String>,
}

impl Default for Reachability {
    /// Initially all members count as reachable.
    fn default() -> Self {
        Self {
            majority: true,
            unreachable: Vec::new(),
        }
    }
}

/// What a replica reports of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its role now.
    pub role: RaftRole,
    /// Index of the last applied log entry.
    pub applied_index: Option<u64>,
    /// The store's revision after that entry.
    pub revision: Revision,
    /// Digest of the whole state; equal on all replicas at an equal `applied_index`.
    pub digest: u128,
    /// The Raft term.
    pub epoch: u64,
    /// The leader it knows.
    pub leader: Option<NodeId>,
    /// True if its disk has space for the log.
    #[serde(rename = "has_room")]
    pub has_space: bool,
}

/// One member as the cluster sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its role, or `Unreachable`.
    pub role: RaftRole,
    /// Whether it has a vote, reachable or not.
    pub is_voter: bool,
    /// Where other replicas reach it.
    pub peer_addr: String,
    /// Where clients reach it.
    pub api_addr: String,
    /// Whether it responded in time.
    pub reachable: bool,
    /// Its applied index, if it responded.
    pub applied_index: Option<u64>,
    /// Its revision, if it responded.
    pub revision: Option<Revision>,
    /// Its state digest in hexadecimal, if it responded.
    pub digest: Option<String>,
    /// Its process id, if it responded.
    pub pid: Option<u32>,
    /// Why it should not lead.
    pub obstacles: LeadershipObstacles,
    /// It responded, but has not kept up with the leader's log for 3 s.
    pub is_behind: bool,
    /// Its options describe another cluster than its data.
    pub has_cluster_mismatch: bool,
}

/// A replica that is to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMember {
    /// Its name. If a member has this name already, the new replica replaces it.
    pub name: String,
    /// Where other replicas will reach it.
    pub peer_addr: String,
    /// Where clients will reach it.
    pub api_addr: String,
}
