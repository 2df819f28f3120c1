//! The protocol between a client and a store node: requests with IDs, and responses that carry the
//! request's ID and may arrive in any order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stoa_store::{KvItem, NewMember, NodeId, ReplicaStatus, Revision, Txn, TxnError, TxnOutcome};

/// A request or response with its request ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeFrame<T> {
    /// Chosen by the client, unique on its connection.
    pub id: u64,
    /// The request or response.
    pub body: T,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReadMode {
    /// Sees every write acknowledged by any replica before the read started.
    Linearizable,
    /// Reads this replica's local state.
    Stale,
    /// Exactly the state of this revision.
    AtRevision(Revision),
}

/// A request to a store node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Applies a transaction. The response is `Outcome`.
    Txn(Txn),
    /// Gets the existing items with these keys. The response is `Read`.
    Get {
        /// The keys.
        keys: Vec<Bytes>,
        /// The consistency level.
        mode: NodeReadMode,
    },
    /// Lists a page of items in key order. The response is `Read`.
    List {
        /// The key prefix.
        prefix: Bytes,
        /// The consistency level.
        mode: NodeReadMode,
        /// Maximum number of items.
        limit: usize,
        /// Start after this key.
        after: Option<Bytes>,
    },
    /// Watches all changes after the revision. The responses are a stream of `Changes`, or one
    /// `Compacted`.
    Watch {
        /// The revision.
        after: Revision,
    },
    /// Lists the members. The response is `Members`.
    Members,
    /// Gets the replica's status. The response is `Status`.
    Status,
    /// Adds a member. The response is `Added`.
    AddMember(NewMember),
    /// Promotes a learner. The response is `Done`.
    Promote(NodeId),
    /// Removes a member. The response is `Done`.
    Remove(NodeId),
    /// Transfers leadership. The response is `Done`.
    Transfer(NodeId),
    /// Arms failpoints, in the syntax of `stoa_store::Faults::arm_all`. The response is `Done`.
    Arm(String),
    /// Disarms the named failpoint. The response is `Done`.
    Disarm(String),
}

/// A response from a store node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeResponse {
    /// The outcome of a transaction.
    Outcome(TxnOutcome),
    /// The result of a read.
    Read(NodeReadResult),
    /// The next changes of a watch, in order and without a gap.
    Changes(Vec<NodeChange>),
    /// The requested revision has been compacted.
    Compacted {
        /// The oldest available revision.
        oldest: Revision,
    },
    /// The replica did not reach the requested revision in time.
    TooNew {
        /// The replica's current revision.
        current: Revision,
    },
    /// The members.
    Members(Vec<NodeMember>),
    /// The replica's status.
    Status(NodeStatusReport),
    /// The id of the new member.
    Added(NodeId),
    /// The request succeeded.
    Done,
    /// An error from the store.
    Failed(TxnError),
    /// The request is invalid, for this reason.
    Refused(String),
}

/// Items as of one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReadResult {
    /// The revision of the view they were read from.
    pub revision: Revision,
    /// In key order for a list, and in request order for a get.
    pub items: Vec<KvItem>,
}

/// One change to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    /// The revision this change took.
    pub revision: Revision,
    /// The key that changed.
    pub key: Bytes,
    /// The item after the change; none after a deletion.
    pub new: Option<KvItem>,
    /// The item before the change; none before a creation.
    pub old: Option<KvItem>,
}

impl From<&stoa_store::KeyChange> for NodeChange {
    fn from(change: &stoa_store::KeyChange) -> Self {
        Self {
            revision: change.revision,
            key: change.key.clone(),
            new: change.new.clone(),
            old: change.old.clone(),
        }
    }
}

/// One member as the replica sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMember {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its role, or `Unreachable`.
    pub role: stoa_store::RaftRole,
    /// Its applied index, if it responded.
    pub applied_index: Option<u64>,
    /// What `stoa member list` counts it by.
    pub vote: stoa_apiserver::MemberVote,
}

impl From<stoa_store::RaftMember> for NodeMember {
    fn from(member: stoa_store::RaftMember) -> Self {
        Self {
            vote: (&member).into(),
            id: member.id,
            name: member.name,
            role: member.role,
            applied_index: member.applied_index,
        }
    }
}

/// A replica's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatusReport {
    /// The store's status, including the state digest.
    pub status: ReplicaStatus,
    /// The cluster it belongs to.
    pub cluster_id: u128,
    /// The oldest revision it can read.
    pub oldest: Revision,
    /// The node's PID.
    pub pid: u32,
}
