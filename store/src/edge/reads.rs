//! Linearizable reads (ReadIndex). Concurrent barriers share one round.
//!
//! A follower's request can itself confirm the leader: it carries the follower's vote, sampled
//! after its readers arrived. In a cluster of three, follower and leader are a quorum, so the
//! leader needs no heartbeat round.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::edge::core::ReplicaCore;
use crate::edge::follower_commit::{is_leader, is_quorum};
use crate::edge::link::LinkError;
use crate::edge::queues::ReadIndex;
use crate::error::TxnError;
use crate::faults::{FailpointBehavior, Point};
use crate::item::NodeId;
use crate::member::RaftLeadership;
use crate::raft::{LogId, Vote};
use crate::wire::{LeaderRefusal, PeerRequest, PeerResponse, ReadIndexRequest};

/// A round that old responses have ended has also sent heartbeats, so the next one usually succeeds.
const CONFIRMATION_ROUNDS_MAX: usize = 8;
const ROUND_READERS: usize = 1024;
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const QUEUE_CAPACITY: usize = 4096;

/// Serves readers in rounds until the queue is closed. A round starts after all its readers have
/// arrived.
pub(crate) async fn run(core: Arc<ReplicaCore>, mut queue: mpsc::Receiver<ReadIndex>) {
    let mut readers = Vec::new();
    while queue.recv_many(&mut readers, ROUND_READERS).await > 0 {
        let started = Instant::now();
        match readers.len() {
            1 => core.idle_poll.record_lone(),
            _ => core.idle_poll.record_batched(),
        }
        let index = core.read_index_round().await;
        core.metrics
            .reads_confirmed(readers.len(), started.elapsed());
        for reader in readers.drain(..) {
            reader.send(index.clone()).ok();
        }
    }
}

impl ReplicaCore {
    /// Returns a read index from the leader, which may be this replica.
    pub(crate) async fn read_index(&self) -> Result<u64, LeaderRefusal> {
        let (response, wait) = oneshot::channel();
        let stopped = || LeaderRefusal::Error(self.stopped_error(&"it is shutting down"));
        self.reads
            .send(response)
            .await
            .map_err(|_closed| stopped())?;
        wait.await.unwrap_or(Err(LeaderRefusal::Unknown))
    }

    /// Queries the leader. Gives up when the leader changes, because one that vanished silently
    /// never responds.
    async fn read_index_round(&self) -> Result<u64, LeaderRefusal> {
        let mut leadership = self.leadership.clone();
        let now = *leadership.borrow_and_update();
        tokio::select! {
            biased;
            index = self.read_index_from(now) => index,
            _moved = leadership.wait_for(|it| *it != now) => Err(LeaderRefusal::NotLeader),
        }
    }

    async fn read_index_from(&self, leadership: RaftLeadership) -> Result<u64, LeaderRefusal> {
        match leadership.leader {
            Some(_) if leadership.is_local => self.read_index_local().await,
            Some(leader) => {
                let link = self.control_link(leader).ok_or(LeaderRefusal::NotLeader)?;
                let witness = self.read_index_request().await?;
                match link
                    .request(PeerRequest::ReadIndex(witness), ROUND_TIMEOUT)
                    .await
                {
                    Ok(PeerResponse::Index(index)) => index.map_err(LeaderRefusal::for_forwarder),
                    Ok(_)
                    | Err(LinkError::Unreachable | LinkError::Broken | LinkError::Timeout) => {
                        Err(LeaderRefusal::NotLeader)
                    }
                }
            }
            None => Err(LeaderRefusal::NotLeader),
        }
    }

    /// Confirms with a quorum that this replica is still the leader. Reads are idempotent, so every
    /// failure is retryable unless the replica has stopped.
    async fn read_index_local(&self) -> Result<u64, LeaderRefusal> {
        if let Some(injected) = self.injected_read_index().await {
            return injected;
        }
        let started = Instant::now();
        for _ in 0..CONFIRMATION_ROUNDS_MAX {
            let (term, index) = self.read_position().await?;
            if self.is_confirmed_since(term, started) {
                return Ok(self.fast_path.read_index(term, index));
            }
        }
        Err(LeaderRefusal::NotLeader)
    }

    fn is_confirmed_since(&self, term: u64, since: Instant) -> bool {
        let metrics = self.raft.server_metrics();
        let members = Arc::clone(&metrics.borrow_watched().membership_config);
        let configs = members.membership().get_joint_config();
        self.confirmations
            .has_quorum((self.id, term), since, configs)
    }

    /// Returns the term and commit index after one of openraft's rounds, which may have confirmed
    /// the leader with old responses (`confirmations.rs`).
    async fn read_position(&self) -> Result<(u64, u64), LeaderRefusal> {
        let confirmed = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        match confirmed {
            Ok(linearizer) => {
                // This is at least the first entry of this leader's term.
                let at = linearizer.read_log_id();
                Ok((at.committed_leader_id().term, at.index()))
            }
            Err(RaftError::APIError(
                LinearizableReadError::ForwardToLeader(_)
                | LinearizableReadError::QuorumNotEnough(_),
            )) => Err(LeaderRefusal::NotLeader),
            Err(RaftError::Fatal(fatal)) => Err(LeaderRefusal::Error(self.stopped_error(&fatal))),
        }
    }
}

impl ReplicaCore {
    /// Returns the result that a failpoint injects, if any.
    async fn injected_read_index(&self) -> Option<Result<u64, LeaderRefusal>> {
        match self.faults.hit_async(Point::ReadIndex).await {
            Ok(FailpointBehavior::Normal) => None,
            Ok(FailpointBehavior::Lie) => {
                Some(Ok(self.published.progress().applied_next.saturating_sub(1)))
            }
            Err(_injected) => Some(Err(LeaderRefusal::NotLeader)),
        }
    }

    /// Returns this member's current vote, after Raft has processed all earlier messages.
    async fn read_index_request(&self) -> Result<ReadIndexRequest, LeaderRefusal> {
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        let vote = vote.map_err(|fatal| LeaderRefusal::Error(self.stopped_error(&fatal)))?;
        Ok(ReadIndexRequest {
            node: self.id,
            vote,
        })
    }

    /// Returns a read index for another member. Its vote confirms the leader if possible, and
    /// otherwise a quorum round does.
    pub(crate) async fn read_index_for(
        &self,
        request: ReadIndexRequest,
    ) -> Result<u64, LeaderRefusal> {
        if let Some(injected) = self.injected_read_index().await {
            return injected;
        }
        let me = self.id;
        let confirmed = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let configs = membership.get_joint_config();
            let committed = state.cluster_committed();
            confirmed_by_follower(me, state.vote_ref(), configs, committed, &request)
        });
        match confirmed.await {
            Ok(Some(at)) => Ok(self.fast_path.read_index(at.leader_id.term, at.index)),
            Ok(None) => self.read_index().await,
            Err(fatal) => Err(LeaderRefusal::Error(self.stopped_error(&fatal))),
        }
    }
}

/// Returns the read index if the leader and the requesting follower have the same vote and form a
/// quorum. Then neither had voted in a newer term at the time of the request, and no quorum exists
/// without them.
fn confirmed_by_follower(
    me: NodeId,
    vote: &Vote,
    configs: &[BTreeSet<NodeId>],
    committed: Option<&LogId>,
    request: &ReadIndexRequest,
) -> Option<LogId> {
    let is_quorum = is_quorum(me, request.node, configs);
    // Before a leader has committed an entry of its own, earlier entries may be committed without
    // its knowledge.
    let committed = committed.filter(|at| at.committed_leader_id().term == vote.leader_id.term)?;
    (is_leader(me, vote) && request.vote == *vote && is_quorum).then_some(*committed)
}

/// Returns the caller's error if the refusal is not retryable.
pub(crate) fn final_error(refusal: &LeaderRefusal) -> Option<TxnError> {
    match refusal {
        LeaderRefusal::Error(error) => Some(error.clone()),
        LeaderRefusal::NotLeader | LeaderRefusal::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    const ME: NodeId = 1;
    const THREE: &[&[NodeId]] = &[&[1, 2, 3]];

    /// Returns the read index for this leader vote, membership, commit, and requesting member with
    /// its vote.
    fn read_index_with(
        vote: Vote,
        configs: &[&[NodeId]],
        committed: Option<LogId>,
        node: NodeId,
        theirs: Vote,
    ) -> Option<u64> {
        let configs = configs.iter().map(|ids| ids.iter().copied().collect());
        let configs: Vec<BTreeSet<NodeId>> = configs.collect();
        let witness = ReadIndexRequest { node, vote: theirs };
        let read = confirmed_by_follower(ME, &vote, &configs, committed.as_ref(), &witness);
        read.map(|at| at.index)
    }

    #[test]
    fn a_followers_request_confirms_the_leader_like_a_heartbeat() {
        let led = Vote::new_committed(5, ME);
        let at = Some(log_id(5, 40));
        assert_eq!(
            read_index_with(led, THREE, at, 2, led),
            Some(40),
            "of three"
        );
        assert_eq!(
            read_index_with(led, &[&[1, 2]], at, 2, led),
            Some(40),
            "of two"
        );
        let five: &[NodeId] = &[1, 2, 3, 4, 5];
        assert_eq!(
            read_index_with(led, &[five], at, 2, led),
            None,
            "five need a third"
        );
        assert_eq!(read_index_with(led, THREE, at, 4, led), None, "a learner");
        assert_eq!(read_index_with(led, THREE, at, ME, led), None, "itself");
        assert_eq!(
            read_index_with(led, &[&[2, 3]], at, 2, led),
            None,
            "the leader left"
        );
        let joint: &[&[NodeId]] = &[&[1, 2, 3], &[1, 2, 4]];
        assert_eq!(
            read_index_with(led, joint, at, 2, led),
            None,
            "members change"
        );
        let before = Some(log_id(4, 40));
        assert_eq!(
            read_index_with(led, THREE, before, 2, led),
            None,
            "nothing of its own"
        );
        assert_eq!(
            read_index_with(led, THREE, None, 2, led),
            None,
            "nothing at all"
        );
    }

    #[test]
    fn a_different_vote_does_not_confirm_the_leader() {
        let led = Vote::new_committed(5, ME);
        let at = Some(log_id(5, 40));
        let voted = Vote::new(5, ME);
        let other = Vote::new_committed(6, 3);
        let theirs = |vote| read_index_with(led, THREE, at, 2, vote);
        assert_eq!(theirs(Vote::new(6, 3)), None, "it voted again");
        assert_eq!(theirs(other), None, "it follows another");
        assert_eq!(theirs(Vote::new_committed(4, 3)), None, "it is behind");
        assert_eq!(theirs(voted), None, "it has not heard from the leader");
        assert_eq!(
            read_index_with(voted, THREE, at, 2, voted),
            None,
            "not elected yet"
        );
        assert_eq!(
            read_index_with(other, THREE, at, 2, led),
            None,
            "no longer leader"
        );
        let at = Some(log_id(6, 41));
        assert_eq!(
            read_index_with(other, THREE, at, 2, other),
            None,
            "both follow"
        );
    }
}
