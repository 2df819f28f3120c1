//! The exchange of a membership check: one replica's claim, and another's response.

use std::time::Duration;

use crate::edge::core::ReplicaCore;
use crate::edge::link::{LinkError, PeerLink};
use crate::item::NodeId;
use crate::member::RaftRole;
use crate::progress::DurablePoint;
use crate::split::{Split, SplitSide, SplitState};
use crate::wire::{
    MembershipClaim, MembershipReply, MembershipStatus, PeerRequest, PeerResponse, ProcessNonce,
};

/// Timeout for a barrier. It is shorter than that of the request which waits for it.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(700);

/// Returns `None` if the peer does not respond.
pub(super) async fn query(
    link: &PeerLink,
    claim: MembershipClaim,
    process: ProcessNonce,
    splits: Vec<Split>,
    limit: Duration,
) -> Option<MembershipReply> {
    let request = PeerRequest::Check(claim, process, splits);
    match link.request(request, limit).await {
        Ok(PeerResponse::Checked(reply)) => Some(reply),
        // A replica of 0.5.0 closes the connection on a request that it does not know.
        Err(LinkError::Broken) => query_standing(link, claim, process, limit).await,
        Ok(_) | Err(LinkError::Unreachable | LinkError::Timeout) => None,
    }
}

async fn query_standing(
    link: &PeerLink,
    claim: MembershipClaim,
    process: ProcessNonce,
    limit: Duration,
) -> Option<MembershipReply> {
    let request = PeerRequest::Standing(claim, Some(process));
    let Ok(PeerResponse::Standing(status, had)) = link.request(request, limit).await else {
        return None;
    };

    let mut reply = MembershipReply {
        cluster_id: claim.cluster_id,
        status,
        had: had.unwrap_or_default(),
        splits: Vec::new(),
    };
    if let MembershipStatus::Superseded {
        cluster_id,
        api_addr,
    } = &reply.status
    {
        let split = Split::without_fork(claim.cluster_id, *cluster_id, api_addr.clone());
        reply.splits.push(split);
    }
    Some(reply)
}

impl ReplicaCore {
    /// Returns what this replica knows about the requesting one.
    pub(crate) async fn respond_to_claim(
        &self,
        claim: MembershipClaim,
        process: ProcessNonce,
        received: &[Split],
    ) -> MembershipReply {
        let splits = self.splits.update(|splits| {
            splits.merge(claim.cluster_id, received);
            splits.shared_with(claim.cluster_id)
        });
        let mut reply = MembershipReply {
            cluster_id: self.cluster_id,
            status: MembershipStatus::Member,
            had: DurablePoint::default(),
            splits,
        };
        if claim.cluster_id == self.cluster_id {
            reply.status = match self.running_original(claim.node_id, process).await {
                Some(peer_addr) => MembershipStatus::Duplicate { peer_addr },
                None => self.membership_status(claim).await,
            };
            reply.had = self.records.acknowledged(claim.node_id);
        }
        reply
    }

    /// Responds to a replica of 0.5.0. One that a recovery has left behind does not say how far its
    /// log is, so the split is listed. It stops unless it is part of a working majority.
    pub(crate) async fn respond_standing(
        &self,
        claim: MembershipClaim,
        process: ProcessNonce,
    ) -> PeerResponse {
        let mut reply = self.respond_to_claim(claim, process, &[]).await;
        if claim.cluster_id == self.cluster_id {
            return PeerResponse::Standing(reply.status, Some(reply.had));
        }

        reply
            .splits
            .retain(|split| split.original == claim.cluster_id);
        for split in &mut reply.splits {
            let writer = SplitSide::Recovered;
            split.state = SplitState::Undecided { writer };
        }
        self.splits
            .update(|splits| splits.merge(claim.cluster_id, &reply.splits));
        if !reply.splits.is_empty() && self.splits.write_refusal().is_none() {
            reply.status = MembershipStatus::Superseded {
                cluster_id: self.cluster_id,
                api_addr: self.me.api_addr.clone(),
            };
        }
        PeerResponse::Standing(reply.status, None)
    }

    /// Returns true if this replica now has all that a leader with a quorum has committed.
    pub(super) async fn catches_up(&self) -> bool {
        let barrier = tokio::time::timeout(BARRIER_TIMEOUT, self.barrier());
        matches!(barrier.await, Ok(Ok(_)))
    }

    /// Returns the member's address, if a process other than the claimant runs there.
    async fn running_original(&self, id: NodeId, claimant: ProcessNonce) -> Option<String> {
        if !self.records.has_other_process(id, claimant) {
            return None;
        }
        // The last ping may have reached the claimant's predecessor. Only a response after the claim
        // shows that both run at once.
        let found = self.fetch_status(id).await?;
        let is_other = found.report.process != claimant;
        let addr = self.membership().get_node(&id)?.peer_addr.clone();
        // Only the stored address decides which process is the original. Members with different
        // lists would otherwise stop both.
        let is_stored = self.peer_node(id)?.peer_addr == addr;
        (is_other && is_stored && found.status.role != RaftRole::Stopped).then_some(addr)
    }

    async fn membership_status(&self, claim: MembershipClaim) -> MembershipStatus {
        if self.has_member(claim.node_id) {
            return MembershipStatus::Member;
        }
        // It may have joined in an entry that is not applied here yet.
        if self.catches_up().await && !self.has_member(claim.node_id) {
            MembershipStatus::Removed {
                api_addr: self.me.api_addr.clone(),
            }
        } else {
            MembershipStatus::Member
        }
    }

    /// True unless the applied membership lacks this id.
    fn has_member(&self, id: NodeId) -> bool {
        let latest = self.checkpointer.latest();
        latest.is_none_or(|image| image.membership.get_node(&id).is_some())
    }
}
