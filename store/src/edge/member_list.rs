//! Lists the members, each with the status that it reports.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;

use crate::edge::core::ReplicaCore;
use crate::item::NodeId;
use crate::member::{RaftMember, RaftNode, RaftRole, ReplicaStatus};
use crate::progress::DurablePoint;
use crate::wire::{PeerRequest, PeerResponse, ReplicaReport};

pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// A member's response to a request for its status.
pub(crate) struct FetchedStatus {
    pub(crate) status: ReplicaStatus,
    pid: u32,
    pub(crate) report: ReplicaReport,
}

impl ReplicaCore {
    pub(crate) async fn members(&self) -> Vec<RaftMember> {
        let membership = self.membership();
        let fetched = join_all(membership.nodes().map(|(id, _)| self.fetch_status(*id))).await;
        for it in fetched
            .iter()
            .flatten()
            .filter(|it| it.status.id != self.id)
        {
            self.records.record_status(&it.status, &it.report);
        }
        // The leader judges too, because this replica may itself be behind.
        let leaders = fetched
            .iter()
            .flatten()
            .filter(|it| it.status.role == RaftRole::Leader);
        let leader = leaders.max_by_key(|it| it.status.epoch);
        let mut behind = self.report().behind;
        behind.extend(leader.iter().flat_map(|it| &it.report.behind));
        let members = membership.nodes().zip(&fetched);
        members
            .map(|((id, node), fetched)| self.member(*id, node, fetched.as_ref(), &behind))
            .collect()
    }

    fn member(
        &self,
        id: NodeId,
        node: &RaftNode,
        fetched: Option<&FetchedStatus>,
        behind: &[NodeId],
    ) -> RaftMember {
        let status = fetched.map(|it| &it.status);
        let report = fetched.map(|it| &it.report);
        RaftMember {
            id,
            name: node.name.clone(),
            role: status.map_or(RaftRole::Unreachable, |status| status.role),
            is_voter: self.membership().voter_ids().any(|voter| voter == id),
            peer_addr: node.peer_addr.clone(),
            api_addr: node.api_addr.clone(),
            reachable: status.is_some(),
            applied_index: status.and_then(|status| status.applied_index),
            revision: status.map(|status| status.revision),
            digest: status.map(|status| format!("{:032x}", status.digest)),
            pid: fetched.map(|it| it.pid),
            obstacles: match self.conditions.peer(id) {
                _ if id == self.id => self.obstacles(),
                peer => peer.map(|it| it.obstacles).unwrap_or_default(),
            },
            is_behind: status.is_some() && behind.contains(&id),
            has_cluster_mismatch: report.is_some_and(|it| it.has_cluster_mismatch),
        }
    }

    pub(crate) async fn fetch_status(&self, id: NodeId) -> Option<FetchedStatus> {
        let response = if id == self.id {
            self.status_response()
        } else {
            let link = self.control_link(id)?;
            link.request(PeerRequest::Status, STATUS_TIMEOUT)
                .await
                .ok()?
        };
        let PeerResponse::Status(status, pid, _, Some(report)) = response else {
            return None;
        };
        Some(FetchedStatus {
            status,
            pid,
            report: *report,
        })
    }

    pub(crate) fn status_response(&self) -> PeerResponse {
        let report = Some(Box::new(self.report()));
        PeerResponse::Status(
            self.status(),
            std::process::id(),
            Some(self.condition()),
            report,
        )
    }

    fn report(&self) -> ReplicaReport {
        // A replica stores a term before any entry of that term.
        let (term, index) = *self.log.durable().borrow();
        let membership = self.membership();
        let others = membership
            .nodes()
            .map(|(id, _)| *id)
            .filter(|id| *id != self.id);
        ReplicaReport {
            process: self.records.process,
            durable: DurablePoint { term, index },
            behind: others.filter(|id| self.records.is_behind(*id)).collect(),
            has_cluster_mismatch: self.has_cluster_mismatch.load(Ordering::Relaxed),
        }
    }
}
