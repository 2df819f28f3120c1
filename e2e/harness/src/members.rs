//! Queries the members API: which replica is the leader, and whether all have the same state.

use kube::Client;
use serde::Deserialize;

use crate::{TestError, TestResult, connect, error};

/// The status of one replica.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    /// Name of the server.
    pub name: String,
    /// Leader, Follower, Learner.
    pub role: String,
    /// Whether the queried server can reach it.
    #[serde(default)]
    pub reachable: bool,
    /// Process id.
    #[serde(default)]
    pub pid: Option<u32>,
    /// Index of the last applied entry.
    #[serde(default)]
    pub applied_index: Option<u64>,
    /// Store revision.
    #[serde(default)]
    pub revision: Option<u64>,
    /// Digest of the whole state.
    #[serde(default)]
    pub digest: Option<String>,
}

#[derive(Deserialize)]
struct MemberList {
    items: Vec<ListedMember>,
}

/// Lists all replicas.
///
/// # Errors
/// Fails if the server does not respond.
pub async fn list(client: &Client) -> TestResult<Vec<ListedMember>> {
    let text = connect::get_text(client, "/apis/stoa.dev/v1/members").await?;
    Ok(serde_json::from_str::<MemberList>(&text)?.items)
}

/// Returns the name of the reachable leader.
///
/// # Errors
/// Fails if there is none.
pub async fn leader(client: &Client) -> TestResult<String> {
    let members = list(client).await?;
    let leader = members.iter().find(|m| m.role == "Leader" && m.reachable);
    let leader =
        leader.ok_or_else(|| TestError::new(format!("there is no leader: {members:?}")))?;
    Ok(leader.name.clone())
}

/// Checks that there are exactly `count` replicas, all reachable voters, and returns them.
///
/// # Errors
/// Fails if one is missing, unreachable or still a learner.
pub async fn check_all_voters(client: &Client, count: usize) -> TestResult<Vec<ListedMember>> {
    let members = list(client).await?;
    let full = members
        .iter()
        .filter(|m| m.reachable && m.role != "Learner")
        .count();
    error::ensure(full == count && members.len() == count, || {
        format!("{full} of {count} members are reachable voters: {members:?}")
    })?;
    Ok(members)
}

/// Returns the revision and digest that all `count` replicas share.
///
/// # Errors
/// Fails if one is missing, unreachable or currently different.
pub async fn agreed_state(client: &Client, count: usize) -> TestResult<(u64, String)> {
    let members = check_all_voters(client, count).await?;
    let states: Vec<_> = members
        .iter()
        .map(|m| (m.revision, m.digest.clone()))
        .collect();
    error::ensure(states.iter().all(|s| *s == states[0]), || {
        format!("the replicas differ: {members:?}")
    })?;
    match states.into_iter().next() {
        Some((Some(revision), Some(digest))) => Ok((revision, digest)),
        Some(_) | None => Err(TestError::new("a member has no revision or digest")),
    }
}
