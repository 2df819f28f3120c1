//! Membership changes, which the leader carries out. `membership_plan.rs` decides which are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use stoa_log_throttle::LogThrottle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::command::{ApplyResponse, Proposal};
use crate::edge::core::ReplicaCore;
use crate::edge::member_list::STATUS_TIMEOUT;
use crate::edge::peers::LinkPurpose;
use crate::edge::propose::{to_refusal, write};
use crate::error::TxnError;
use crate::item::NodeId;
use crate::member::{NewMember, RaftNode, RaftRole};
use crate::membership_plan::{
    MemberHealth, MembershipPlan, ObservedMember, ObservedMembership, QuorumChange,
};
use crate::membership_refusal::MembershipRefusal;
use crate::raft::{Membership, Types};
use crate::wire::{FormationProbe, LeaderRefusal, MemberChange, PeerRequest, PeerResponse};

/// How long a change waits for the members to respond and catch up, and for an earlier change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an attempt waits for the lock. The last attempt gets this too, because the holder may
/// only be checking a change of its own. With `CHANGE_TIMEOUT`, it is shorter than an attempt in
/// `retry.rs`, so that the caller gets the refusal and no timeout.
const LOCK_TIMEOUT: Duration = Duration::from_millis(700);
/// Healthy members respond within about this time, and a leader that is stopping waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
const CONTROLLER_INTERVAL: Duration = Duration::from_millis(200);

type MemberChangeResult = Result<NodeId, LeaderRefusal>;

/// The leader's state when a change was requested.
#[derive(Clone, Copy, Debug)]
struct ChangeStart {
    at: Instant,
    term: u64,
    /// Not the end of the log: a leader whose disk has stalled must still be able to hand over.
    committed: Option<u64>,
}

/// Why one attempt at a change failed.
#[derive(Debug)]
enum ChangeFailure {
    /// Nothing has changed, and a later attempt may succeed.
    Early(MembershipRefusal),
    Final(LeaderRefusal),
}

impl ReplicaCore {
    /// Carries out the change; refused unless this replica leads.
    pub(crate) async fn apply_member_change(&self, change: MemberChange) -> MemberChangeResult {
        if !self.leadership.borrow().is_local {
            return Err(LeaderRefusal::NotLeader);
        }
        let (id, change) = match change {
            MemberChange::Add(member) => return self.add(member).await,
            MemberChange::Announce(id, node) => return self.announce(id, node).await,
            MemberChange::Transfer(id) if id == self.id => return Ok(id),
            MemberChange::Transfer(id) => (id, QuorumChange::Transfer(id)),
            MemberChange::Promote(id) => (id, QuorumChange::Promote(id)),
            MemberChange::Remove(id) => (id, QuorumChange::Remove(id)),
        };
        self.change_quorum(change).await.map(|()| id)
    }

    /// Adds a learner under a new id. Learners with the same name, left over from earlier attempts,
    /// are removed immediately. A voter with the same name stays until its replacement has caught
    /// up (see `run_controller`). The name of a running member is refused, so that a second server
    /// started with the default name does not evict the first.
    async fn add(&self, member: NewMember) -> MemberChangeResult {
        if member.name == self.me.name || self.is_running(&member.name).await {
            return Err(MembershipRefusal::NameInUse.into());
        }
        let stale = self.learners_named(&member.name);
        if !stale.is_empty() {
            self.change_nodes(ChangeMembers::RemoveNodes(stale)).await?;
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
        self.change_nodes(ChangeMembers::AddNodes(BTreeMap::from([(id, node)])))
            .await?;
        Ok(id)
    }

    /// Returns true if a member with this name responds.
    async fn is_running(&self, name: &str) -> bool {
        if self.is_silent(name) {
            return false;
        }
        let membership = self.membership();
        let named = membership.nodes().filter(|(_, node)| node.name == name);
        let requests = named.map(|(id, _)| self.fetch_status(*id));
        let statuses = join_all(requests).await;
        let mut statuses = statuses.iter().flatten();
        statuses.any(|it| it.status.role != RaftRole::Stopped)
    }

    /// Returns true if a member with this name has missed several pings in a row.
    pub(crate) fn is_silent(&self, name: &str) -> bool {
        let reach = self.published.reach.borrow();
        reach.unreachable.iter().any(|it| it == name)
    }

    /// Returns true unless another process still runs at the member's known address.
    async fn may_move(&self, id: NodeId, known: &RaftNode, node: &RaftNode) -> bool {
        if id == self.id {
            return *node == self.me;
        }
        // The control link may already lead to the new address.
        let link = self
            .peers
            .link(LinkPurpose::Heartbeat, id, &known.peer_addr);
        let probe = PeerRequest::Probe(FormationProbe {
            name: self.me.name.clone(),
        });
        match link.request(probe, STATUS_TIMEOUT).await {
            // Both addresses may lead to the same process.
            Ok(PeerResponse::Probed(found)) => found.node == *node,
            Ok(_) | Err(_) => {
                // A member that was found at its listed address responds to pings again.
                let is_found =
                    self.addresses.borrow().found(id, known) == Some(node.peer_addr.as_str());
                is_found || self.is_silent(&node.name)
            }
        }
    }

    async fn announce(&self, id: NodeId, node: RaftNode) -> MemberChangeResult {
        match self.membership().get_node(&id) {
            None => Err(LeaderRefusal::Error(TxnError::UnknownMember(id))),
            Some(known) if *known == node => Ok(id),
            Some(known) if !self.may_move(id, known, &node).await => {
                Err(MembershipRefusal::StillRunning(known.peer_addr.clone()).into())
            }
            Some(known) => {
                tracing::info!(from = %known, to = %node, "a member has new addresses");
                let change = ChangeMembers::SetNodes(BTreeMap::from([(id, node)]));
                self.change_nodes(change).await.map(|()| id)
            }
        }
    }

    /// Makes a change that adds and removes no voter.
    async fn change_nodes(
        &self,
        change: ChangeMembers<NodeId, RaftNode>,
    ) -> Result<(), LeaderRefusal> {
        let attempt = |membership| self.commit_change(membership, change.clone());
        self.retry_change(Instant::now(), attempt).await
    }

    /// Makes a change as soon as enough members have responded for it to be safe.
    async fn change_quorum(&self, change: QuorumChange) -> Result<(), LeaderRefusal> {
        let committed = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            now.cluster_committed.max(now.local_committed)
        };
        let start = ChangeStart {
            at: Instant::now(),
            term: self.leadership.borrow().epoch,
            committed: committed.map(|at| at.index),
        };
        let triggered = self.raft.trigger().heartbeat().await;
        triggered.map_err(|fatal| LeaderRefusal::Error(self.stopped_error(&fatal)))?;
        let attempt = |membership| self.try_quorum_change(membership, change, start);
        self.retry_change(start.at, attempt).await
    }

    /// Repeats an attempt while it is too early. Each holds the lock, and gets the membership that
    /// earlier changes have left. The lock is free in between, so that a change that waits for a
    /// dead member does not block its removal.
    async fn retry_change<F: Future<Output = Result<(), ChangeFailure>>>(
        &self,
        requested: Instant,
        attempt: impl Fn(Arc<Membership>) -> F,
    ) -> Result<(), LeaderRefusal> {
        let deadline = requested + CHANGE_TIMEOUT;
        loop {
            let lock_deadline = deadline.max(Instant::now() + LOCK_TIMEOUT);
            let lock = tokio::time::timeout_at(lock_deadline, self.changing_members.lock());
            let Ok(changing) = lock.await else {
                return Err(MembershipRefusal::InProgress.into());
            };
            let is_last = Instant::now() >= deadline;
            match attempt(self.membership()).await {
                Ok(()) => return Ok(()),
                Err(ChangeFailure::Final(refusal)) => return Err(refusal),
                Err(ChangeFailure::Early(refusal)) if is_last => return Err(refusal.into()),
                Err(ChangeFailure::Early(_)) => drop(changing),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_quorum_change(
        &self,
        membership: Arc<Membership>,
        change: QuorumChange,
        start: ChangeStart,
    ) -> Result<(), ChangeFailure> {
        let leadership = *self.leadership.borrow();
        if !leadership.is_local || leadership.epoch != start.term {
            return Err(ChangeFailure::Final(LeaderRefusal::NotLeader));
        }
        let change = match self.observe_members(&membership, start).plan(change) {
            Ok(MembershipPlan::SetVoters(voters)) => ChangeMembers::ReplaceAllVoters(voters),
            Ok(MembershipPlan::RemoveLearner(id)) => ChangeMembers::RemoveNodes([id].into()),
            Ok(MembershipPlan::Transfer(id)) => {
                return self.transfer(id, start).await.map_err(ChangeFailure::Final);
            }
            Ok(MembershipPlan::Unchanged) => return Ok(()),
            Err(refusal) if refusal.depends_on_health() => {
                return Err(ChangeFailure::Early(refusal));
            }
            Err(refusal) => return Err(ChangeFailure::Final(refusal.into())),
        };
        self.commit_change(membership, change).await
    }

    fn observe_members(&self, membership: &Membership, start: ChangeStart) -> ObservedMembership {
        let observe = |(id, node): (&NodeId, &RaftNode)| {
            let member = ObservedMember {
                name: node.name.clone(),
                health: self.member_health(*id, start),
            };
            (*id, member)
        };
        ObservedMembership {
            configs: membership.membership().get_joint_config().clone(),
            members: membership.nodes().map(observe).collect(),
        }
    }

    fn member_health(&self, id: NodeId, start: ChangeStart) -> MemberHealth {
        if id == self.id {
            return MemberHealth::CaughtUp;
        }
        let has_responded = self.confirmations.has_confirmed(id, start.term, start.at);
        if has_responded && self.matched_index(id) >= start.committed {
            MemberHealth::CaughtUp
        } else if has_responded {
            MemberHealth::Behind
        } else if start.at.elapsed() < CHANGE_TIMEOUT {
            MemberHealth::Awaited
        } else {
            MemberHealth::Unreachable
        }
    }

    /// Returns the index up to which the member has stored this leader's log.
    fn matched_index(&self, id: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&id)?;
        matched.map(|at| at.index)
    }

    /// Commits the change, provided that the membership is still the one that it was planned for.
    async fn commit_change(
        &self,
        planned_for: Arc<Membership>,
        change: ChangeMembers<NodeId, RaftNode>,
    ) -> Result<(), ChangeFailure> {
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *planned_for.log_id(),
        };
        let committed = self.raft.change_membership_if(change, false, [unchanged]);
        committed.await.map(drop).map_err(|error| {
            if is_transient(&error) {
                ChangeFailure::Early(MembershipRefusal::InProgress)
            } else {
                ChangeFailure::Final(to_refusal(error, &self.stop_cause))
            }
        })
    }

    /// Hands leadership over, and waits until another replica leads.
    async fn transfer(&self, id: NodeId, start: ChangeStart) -> Result<(), LeaderRefusal> {
        let triggered = self.raft.trigger().transfer_leader(id).await;
        triggered.map_err(|fatal| LeaderRefusal::Error(self.stopped_error(&fatal)))?;
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| now.epoch > start.term && now.leader.is_some());
        match tokio::time::timeout(TRANSFER_TIMEOUT, moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => {
                Err(MembershipRefusal::TransferTimedOut(self.name_of(id)).into())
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

    /// Returns the learners that have received data, and have the name of a voter.
    fn replacements(&self) -> Vec<NodeId> {
        let membership = self.membership();
        let names = membership.voter_ids().map(|id| self.name_of(id));
        let learners = names.flat_map(|name| self.learners_named(&name));
        learners
            .filter(|id| self.matched_index(*id).is_some())
            .collect()
    }

    /// Leaves a joint configuration whose change was interrupted, e.g. by an election. Until then,
    /// writes need a majority of the former voters too.
    async fn finish_joint_change(&self) {
        let Ok(_changing) = self.changing_members.try_lock() else {
            return;
        };
        let membership = self.membership();
        if membership.membership().get_joint_config().len() > 1 {
            let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
            let finished = self.commit_change(membership, no_change).await;
            tracing::debug!(?finished, "finishing an interrupted membership change");
        }
    }

    async fn promote_replacement(&self, id: NodeId, throttle: &mut LogThrottle<NodeId>) {
        let name = self.name_of(id);
        match self.change_quorum(QuorumChange::Promote(id)).await {
            Ok(()) => tracing::info!(
                name,
                id,
                "a replaced member is a voter again under its new id"
            ),
            Err(refusal) => {
                if throttle.observe(id, Instant::now().into_std()).is_some() {
                    tracing::warn!(
                        name,
                        id,
                        ?refusal,
                        "cannot promote the replacement member to voter yet; retrying"
                    );
                }
            }
        }
    }
}

/// The membership controller: on the leader, finishes interrupted changes, and swaps in each
/// replacement that has caught up.
pub(crate) async fn run_controller(core: Arc<ReplicaCore>, stop: CancellationToken) {
    let mut throttle = LogThrottle::new();
    let next = || stop.run_until_cancelled(tokio::time::sleep(CONTROLLER_INTERVAL));
    while next().await.is_some() {
        if !core.leadership.borrow().is_local {
            continue;
        }
        core.finish_joint_change().await;
        for id in core.replacements() {
            core.promote_replacement(id, &mut throttle).await;
        }
    }
}

/// Returns true if the change was merely too early: another is in progress or has just committed, or
/// the leader was just elected.
fn is_transient(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    use ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    matches!(
        error,
        RaftError::APIError(
            ClientWriteError::ChangeMembershipError(InProgress(_) | UncommittedLeaderLog(_))
                | ClientWriteError::PreconditionFailed(_)
        )
    )
}

impl From<MembershipRefusal> for LeaderRefusal {
    fn from(refusal: MembershipRefusal) -> Self {
        Self::Error(refusal.into())
    }
}
