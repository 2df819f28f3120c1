//! The list of replicas as the API shows it.

pub(crate) mod quorum;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_store::{RaftMember, RaftRole, SplitSide, UndecidedSplit};

const BEHIND: &str = "Behind";

/// The body of `POST /apis/stoa.dev/v1/splits`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitDecision {
    /// The side to keep. The server must be on it.
    pub keep: SplitSide,
}

/// An entry of a member list's `splits`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListedSplit {
    /// The responding server.
    server: String,
    side: SplitSide,
    /// The side that accepts writes.
    writer: SplitSide,
    /// What has happened, and what to do.
    pub message: String,
}

/// `GET /apis/stoa.dev/v1/members`, as this server sees it.
#[must_use]
pub(crate) fn list(members: &[RaftMember], server: &str, splits: &[UndecidedSplit]) -> Value {
    let items: Vec<Value> = members.iter().map(member).collect();
    let splits = splits.iter().map(|split| ListedSplit {
        server: server.to_owned(),
        side: split.side,
        writer: split.writer,
        message: split.to_string(),
    });
    json!({
        "kind": "MemberList", "apiVersion": "stoa.dev/v1", "metadata": {}, "items": items,
        "splits": Vec::from_iter(splits),
    })
}

fn member(member: &RaftMember) -> Value {
    json!({
        "id": member.id, "name": member.name, "role": role(member.role),
        "peerAddress": member.peer_addr, "apiAddress": member.api_addr,
        "votes": member.is_voter, "reachable": member.reachable, "pid": member.pid,
        "appliedIndex": member.applied_index, "revision": member.revision,
        "digest": member.digest, "problems": Vec::from_iter(problems(member)),
    })
}

fn problems(member: &RaftMember) -> impl Iterator<Item = &'static str> {
    let behind = member.is_behind.then_some(BEHIND);
    let mismatch = member.has_cluster_mismatch.then_some("ClusterMismatch");
    member.obstacles.reasons().chain(behind).chain(mismatch)
}

/// A replica, as the overview shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ReplicaLag {
    name: String,
    role: &'static str,
    votes: bool,
    address: String,
    /// Log entries behind the most advanced replica; none if it did not respond.
    lag: Option<u64>,
}

/// The replicas of the overview.
pub(crate) fn lags(members: &[RaftMember]) -> Vec<ReplicaLag> {
    let latest = members.iter().filter_map(|one| one.applied_index).max();
    let lags = members.iter().map(|member| ReplicaLag {
        name: member.name.clone(),
        role: role(member.role),
        votes: member.is_voter,
        address: member.api_addr.clone(),
        lag: latest
            .zip(member.applied_index)
            .map(|(latest, own)| latest - own),
    });
    lags.collect()
}

fn role(role: RaftRole) -> &'static str {
    match role {
        RaftRole::Leader => "Leader",
        RaftRole::Follower => "Follower",
        RaftRole::Candidate => "Candidate",
        RaftRole::Learner => "Learner",
        RaftRole::Stopped => "Stopped",
        RaftRole::Unreachable => "Unreachable",
    }
}

/// The member of this name.
///
/// # Errors
/// 404 if there is none.
pub(crate) fn find<'a>(
    members: &'a [RaftMember],
    name: &str,
) -> Result<&'a RaftMember, StatusError> {
    let found = members.iter().find(|member| member.name == name);
    found.ok_or_else(|| StatusError::not_found(&GroupResource::new("stoa.dev", "members"), name))
}

/// `https://host:port` of every replica's API.
#[must_use]
pub(crate) fn urls(members: &[RaftMember]) -> Vec<String> {
    let known = members.iter().filter(|member| !member.api_addr.is_empty());
    known
        .map(|member| format!("https://{}", member.api_addr))
        .collect()
}
