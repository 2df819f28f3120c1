//! Errors of the store, one enum per family. Every message says what to do next.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::item::{NodeId, Revision};
use crate::membership_refusal::MembershipRefusal;

/// Why a transaction, barrier, call or membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TxnError {
    /// No leader was known during the whole time allowed. Nothing was written.
    #[error(
        "no leader: a majority of the replicas must be running and reachable; check `stoa member list` and retry"
    )]
    NoLeader,
    /// The request timed out. The write may still apply, so retry with the same request id.
    #[error(
        "timed out with an unknown outcome: read before writing again, or retry with the same \
         request id"
    )]
    Timeout,
    /// This replica stopped; the reason says why. Another replica may serve.
    #[error(
        "this replica has stopped ({0}): use another replica, and check this replica's log output \
         before restarting it"
    )]
    Stopped(String),
    /// The transaction is larger than one log entry may be.
    #[error(
        "the transaction has {bytes} bytes, but at most {max} are allowed: split it or store \
         smaller values"
    )]
    TooLarge {
        /// Its encoded size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The disk under the data directory was full in the middle of a write, and the replica stopped.
    #[error("the disk of the data directory is full: free space and restart the replica")]
    DiskFull,
    /// No member has this id.
    #[error("no member has id {0}: see `stoa member list`")]
    UnknownMember(NodeId),
    /// A membership change was refused.
    #[error("the membership change was refused: {0}")]
    Membership(#[serde(with = "crate::membership_refusal::as_json")] MembershipRefusal),
    /// The disk of the leader, or of the replica that received the request, is almost full. Nothing
    /// was written.
    #[error(
        "the disk of a replica is full (the leader's or this one's): writes that need space are \
         refused, but deletions still work; free space, and writes resume automatically"
    )]
    LowSpace,
    /// A majority of the voters reached another state from the same log.
    #[error(
        "this replica has stopped: {0}. Rename its data directory and keep it for analysis, then \
         start the replica on an empty one with --join and --token to replace the old member"
    )]
    Diverged(String),
    /// This replica no longer belongs to its cluster. The text says why, and how its server can
    /// rejoin.
    #[error("this replica has stopped permanently: {0}")]
    Left(String),
    /// This replica cannot reach a majority or the leader. Nothing was written.
    #[error(
        "this server is cut off from the quorum: no response from {}. Nothing was written; use \
         another server, and check the network between them",
        silent(.unreachable)
    )]
    CutOff {
        /// The names of the unreachable members.
        unreachable: Vec<String>,
    },
    /// Only the other side of a split may write. Nothing was written.
    #[error("this server refuses writes: {0}")]
    Split(String),
}

/// Formats the unreachable members. The list can be empty: after a partition heals, all respond
/// shortly before a majority has acknowledged the leader.
fn silent(members: &[String]) -> String {
    match members {
        [] => "a majority of them yet".to_owned(),
        _ => members.join(", "),
    }
}

/// Why a replica cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is empty but the cluster already exists.
    #[error(
        "{peer} already belongs to cluster {cluster_id:032x}, and this replica's data directory \
         is empty: it must not come back under its old identity. Start `{name}` with --join \
         https://{api} --token T instead of --initial-cluster (T is in tokens/server of a running \
         server) to replace the old member"
    )]
    ClusterExists {
        /// The peer that said so.
        peer: String,
        /// `host:port` of an API of that cluster, as far as it is known.
        api: String,
        /// Its cluster.
        cluster_id: u128,
        /// This replica's name.
        name: String,
    },
    /// The options contradict themselves or the data directory.
    #[error("{0}")]
    Invalid(String),
    /// Another process has the data directory open.
    #[error("{dir} is in use by another process: stop it first, or use another --data-dir")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The log cannot be opened.
    #[error(
        "the log in {dir} cannot be read: {detail}. The replica must not continue on it. Move its whole data directory \
         away and start it on an empty one with --join and --token, or restore the only replica from a snapshot"
    )]
    LogDamaged {
        /// Directory of the log.
        dir: PathBuf,
        /// What the log's reader says.
        detail: String,
    },
    /// This replica lost its state, and no peer could supply it.
    #[error(
        "the state in {dir} is damaged or missing and the log before entry {purged} is gone; no peer supplied it: {detail}. \
         Start it when another replica runs, or restore the only replica from a snapshot"
    )]
    StateLost {
        /// The data directory.
        dir: PathBuf,
        /// Index of the last entry removed from the log.
        purged: u64,
        /// What was tried.
        detail: String,
    },
    /// This replica stopped because its state differed from the majority's.
    #[error(
        "the state in {dir} is wrong: {detail}. The replica must not continue on it. Move {dir} away, keep it for \
         analysis, and start this replica on an empty directory with --join and --token"
    )]
    Diverged {
        /// The data directory.
        dir: PathBuf,
        /// What differed.
        detail: String,
    },
    /// This replica no longer belongs to its cluster.
    #[error("the data in {dir} is that of a former member: {detail}")]
    Left {
        /// The data directory.
        dir: PathBuf,
        /// Why, and how its server comes back.
        detail: String,
    },
    /// Reading or writing the data directory failed.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// Consensus could not be started.
    #[error("cannot start consensus: {0}")]
    Raft(String),
}

/// The replica did not reach the requested revision in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store is at revision {current}, and did not reach the requested revision in time")]
pub struct TooNew {
    /// The revision this replica is at.
    pub current: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_error_names_the_known_members() {
        for (names, expected) in [
            (&[][..], "no response from a majority of them yet."),
            (&["b", "c"][..], "no response from b, c."),
        ] {
            let unreachable = names.iter().map(|name| (*name).to_owned()).collect();
            let reported = TxnError::CutOff { unreachable }.to_string();
            assert!(reported.contains(expected), "{reported}");
        }
    }
}
