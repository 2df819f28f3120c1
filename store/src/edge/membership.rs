//! Membership changes, which the leader carries out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use log_throttle::LogThrottle;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::command::{ApplyResponse, Proposal};
use crate::edge::core::ReplicaCore;
use crate::edge::propose::{to_refusal, write};
use crate::error::TxnError;
use crate::item::NodeId;
use crate::member::{NewMember, RaftNode, RaftRole};
use crate::raft::Types;
use crate::wire::{LeaderRefusal, MemberChange};

/// A learner this close to the end of the log can vote without delaying commits.
const LAG_MAX: u64 = 256;
const TICK: Duration = Duration::from_millis(100);

type MemberChangeResult = Result<NodeId, LeaderRefusal>;

impl ReplicaCore {
    /// Carries out the change; refused unless this replica leads.
    pub(crate) async fn apply_member_change(&self, change: MemberChange) -> MemberChangeResult {
        if !self.leadership.borrow().is_local {
            return Err(LeaderRefusal::NotLeader);
        }
        match change {
            MemberChange::Add(member) => self.add(member).await,
            MemberChange::Promote(id) => self.promote(id).await,
            MemberChange::Remove(id) => self.remove(id).await,
            MemberChange::Transfer(id) => self.transfer(id).await,
            MemberChange::Announce(id, node) => self.announce(id, node).await,
        }
    }

    /// Adds a learner under a new id. Learners with the same name, left over from earlier attempts,
    /// are removed immediately. A voter with the same name stays until its replacement has caught
    /// up (see `run_controller`). The name of a running member is refused, so that a second server
    /// started with the default name does not evict the first.
    async fn add(&self, member: NewMember) -> MemberChangeResult {
        if member.name == self.me.name || self.is_running(&member.name).await {
            return refuse(
                "a server of this name is running: choose another --name, or stop that server first if the new one is \
                 to replace it",
            );
        }
        let stale = self.learners_named(&member.name);
        if !stale.is_empty() {
            self.change_members(ChangeMembers::RemoveNodes(stale))
                .await?;
        }
        let written = write(&self.raft, &self.stop_cause, Proposal::allocate_node()).await?;
        let id = match written.data {
            ApplyResponse::Node(id) => id,
            ApplyResponse::None | ApplyResponse::Txns(_) => return Err(LeaderRefusal::Unknown),
        };
        let node = RaftNode {
            name: member.name,
            peer_addr: member.peer_addr,
            api_addr: member.api_addr,
        };
        self.change_members(ChangeMembers::AddNodes(BTreeMap::from([(id, node)])))
            .await?;
        Ok(id)
    }

    /// Returns true if a member with this name responds.
    async fn is_running(&self, name: &str) -> bool {
        let is_silent = self
            .published
            .reach
            .borrow()
            .unreachable
            .iter()
            .any(|it| it == name);
        if is_silent {
            return false;
        }
        let membership = self.membership();
        let named = membership.nodes().filter(|(_, node)| node.name == name);
        let requests = named.map(|(id, _)| self.fetch_status(*id));
        let statuses = join_all(requests).await;
        let mut statuses = statuses.iter().flatten();
        statuses.any(|(status, _)| status.role != RaftRole::Stopped)
    }

    /// Promotes a learner to voter once it has caught up.
    async fn promote(&self, id: NodeId) -> MemberChangeResult {
        let membership = self.membership();
        if membership.get_node(&id).is_none() {
            return Err(LeaderRefusal::Error(TxnError::UnknownMember(id)));
        }
        if membership.voter_ids().any(|voter| voter == id) {
            return Ok(id);
        }
        let deadline = tokio::time::Instant::now() + self.limits.request_timeout * 3 / 4;
        while !self.is_caught_up(id) {
            if tokio::time::Instant::now() > deadline {
                return refuse(
                    "the learner has not caught up yet: retry when its applied index is near the leader's",
                );
            }
            tokio::time::sleep(TICK).await;
        }
        if let Some(old) = self.voter_with_same_name(id) {
            return self.swap_voter(old, id).await;
        }
        self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([id])))
            .await
    }

    /// Replaces the old voter with the new member in one joint change, so that the number of voters
    /// never drops.
    async fn swap_voter(&self, old: NodeId, new: NodeId) -> MemberChangeResult {
        self.change_members(ChangeMembers::Batch(vec![
            ChangeMembers::AddVoterIds(BTreeSet::from([new])),
            ChangeMembers::RemoveVoters(BTreeSet::from([old])),
        ]))
        .await
    }

    async fn remove(&self, id: NodeId) -> MemberChangeResult {
        let membership = self.membership();
        if membership.get_node(&id).is_none() {
            return Err(LeaderRefusal::Error(TxnError::UnknownMember(id)));
        }
        if membership.voter_ids().any(|voter| voter == id) {
            if membership.voter_ids().count() == 1 {
                return refuse("the last voter cannot be removed");
            }
            return self
                .change_members(ChangeMembers::RemoveVoters(BTreeSet::from([id])))
                .await;
        }
        self.change_members(ChangeMembers::RemoveNodes(BTreeSet::from([id])))
            .await
    }

    /// Hands leadership over, and waits until another replica leads.
    async fn transfer(&self, id: NodeId) -> MemberChangeResult {
        if id == self.id {
            return Ok(id);
        }
        if !self.membership().voter_ids().any(|voter| voter == id) {
            return refuse("leadership can only go to a voter: see `stoa member list`");
        }
        let epoch = self.leadership.borrow().epoch;
        let triggered = self.raft.trigger().transfer_leader(id).await;
        triggered.map_err(|fatal| LeaderRefusal::Error(self.stopped_error(&fatal)))?;
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| now.epoch > epoch && now.leader.is_some());
        match tokio::time::timeout(Duration::from_secs(3), moved).await {
            Ok(Ok(_)) => Ok(id),
            Ok(Err(_)) | Err(_) => {
                refuse("the target did not take over in time: is it reachable and caught up?")
            }
        }
    }

    async fn announce(&self, id: NodeId, node: RaftNode) -> MemberChangeResult {
        match self.membership().get_node(&id) {
            None => Err(LeaderRefusal::Error(TxnError::UnknownMember(id))),
            Some(known) if *known == node => Ok(id),
            Some(_) => {
                self.change_members(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])))
                    .await
            }
        }
    }

    /// Makes one membership change, waiting for any earlier one to commit, since replicas announce
    /// their addresses on every start. Removed voters do not stay as learners.
    async fn change_members(&self, change: ChangeMembers<NodeId, RaftNode>) -> MemberChangeResult {
        let deadline = tokio::time::Instant::now() + self.limits.request_timeout * 3 / 4;
        let lock = tokio::time::timeout_at(deadline, self.changing_members.lock());
        let Ok(_changing) = lock.await else {
            return refuse("another membership change is in progress: retry when it has committed");
        };
        loop {
            match self.raft.change_membership(change.clone(), false).await {
                Ok(_) => return Ok(self.id),
                Err(error) if is_transient(&error) && tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(TICK).await;
                }
                Err(error) => return Err(to_refusal(error, &self.stop_cause)),
            }
        }
    }

    fn learners_named(&self, name: &str) -> BTreeSet<NodeId> {
        let membership = self.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let named = membership
            .nodes()
            .filter(|(_, node)| node.name == name)
            .map(|(id, _)| *id);
        named.filter(|id| !voters.contains(id)).collect()
    }

    fn is_caught_up(&self, id: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&id).copied().flatten());
        matched.is_some_and(|at| at.index + LAG_MAX >= metrics.last_log_index.unwrap_or(0))
    }

    /// Returns a voter and the caught-up learner with the same name that replaces it.
    fn replacement(&self) -> Option<(NodeId, NodeId)> {
        let membership = self.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let learners = membership.nodes().map(|(id, _)| *id);
        learners
            .filter(|id| !voters.contains(id))
            .filter_map(|id| Some((self.voter_with_same_name(id)?, id)))
            .find(|(_, new)| self.is_caught_up(*new))
    }

    /// Returns another voter with the same name as this member.
    fn voter_with_same_name(&self, id: NodeId) -> Option<NodeId> {
        let membership = self.membership();
        let name = |id: &NodeId| membership.get_node(id).map(|node| node.name.as_str());
        let own = name(&id)?;
        membership
            .voter_ids()
            .find(|voter| *voter != id && name(voter) == Some(own))
    }
}

/// The membership controller: on the leader, swaps in each replacement that has caught up.
pub(crate) async fn run_controller(core: Arc<ReplicaCore>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(TICK * 2);
    let mut throttle = LogThrottle::new();
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        if !core.leadership.borrow().is_local {
            continue;
        }
        let Some((old, new)) = core.replacement() else {
            continue;
        };
        let name = core.name_of(new);
        match core.swap_voter(old, new).await {
            Ok(_) => tracing::info!(
                name,
                old,
                new,
                "a replaced member is a voter again under its new id"
            ),
            Err(refusal) => {
                if throttle.observe(new, Instant::now().into_std()).is_some() {
                    tracing::warn!(
                        name,
                        old,
                        new,
                        ?refusal,
                        "cannot promote the replacement member to voter yet; retrying"
                    );
                }
            }
        }
    }
}

/// Returns true if the change was merely too early: another is in progress, or the leader was just
/// elected.
fn is_transient(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    use ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    matches!(
        error,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            InProgress(_) | UncommittedLeaderLog(_)
        ))
    )
}

fn refuse(reason: &str) -> MemberChangeResult {
    Err(LeaderRefusal::Error(TxnError::Membership(reason.into())))
}
