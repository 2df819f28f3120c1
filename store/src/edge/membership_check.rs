//! Checks whether this replica is still a member of its cluster. It polls the others, because it is
//! not notified.
//!
//! A removed member no longer hears from a leader, or was down when it was removed. And after a
//! recovery from one member's data (`backup/recover.rs`), the members left behind may still be a
//! majority of the old cluster, which would cause a split brain if they came back. A replica that
//! is no longer a member stops permanently.
//!
//! So does a copy of a running member, and a replica whose disk went back: it has forgotten votes
//! and entries, as a wiped one has (decision 073). Its data stays untouched.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use log_throttle::LogThrottle;
use tokio::time::Instant;

use crate::edge::core::ReplicaCore;
use crate::edge::data_dir::io_error_at;
use crate::edge::files;
use crate::edge::identity::{self, FormerClusters, ReplicaIdentity};
use crate::edge::link::{LinkTarget, PeerLink};
use crate::edge::options::PeerTls;
use crate::error::{StartError, TxnError};
use crate::faults::Faults;
use crate::item::NodeId;
use crate::member::RaftRole;
use crate::progress::DurablePoint;
use crate::wire::{
    CandidateClaim, Founder, MembershipClaim, MembershipStatus, PeerRequest, PeerResponse,
    ProcessNonce,
};

/// Interval between rounds. In each round, a replica sends one small request to every other member.
const INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the check at startup. Only a peer that vanished silently uses it up.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for the barrier that a replica runs before it declares another removed.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(700);
/// This file keeps a replica that left its cluster from starting again.
const LEFT_FILE: &str = "left";

/// Refuses a data directory whose replica no longer belongs to its cluster.
pub(crate) fn ensure_member(dir: &Path) -> Result<(), StartError> {
    match left_reason(dir)? {
        None => Ok(()),
        Some(detail) => Err(left_error(dir, detail)),
    }
}

/// Returns why the replica in this data directory no longer belongs to its cluster, if so.
pub(crate) fn left_reason(dir: &Path) -> Result<Option<String>, StartError> {
    let path = dir.join(LEFT_FILE);
    let found = files::read_checksummed(&path).map_err(io_error_at(&path))?;
    Ok(found.map(|detail| detail.trim_end().to_owned()))
}

/// Queries the known peers before Raft starts, so that members left behind cannot form a majority
/// first. Unreachable peers do not block the start. Returns the point for [`ensure_not_rolled_back`].
///
/// The caller must hold the log's lock, or a second start would mark a running replica's own
/// directory as a copy.
pub(crate) async fn confirm(
    dir: &Path,
    me: &ReplicaIdentity,
    process: ProcessNonce,
    founders: &[Founder],
    tls: &PeerTls,
    faults: &Faults,
) -> Result<DurablePoint, StartError> {
    let claim = MembershipClaim {
        cluster_id: me.cluster_id,
        node_id: me.node_id,
    };
    let peers = known_peers(dir, me, founders)?;
    let links = peers.into_iter().map(|addr| {
        PeerLink::open(LinkTarget {
            addr,
            to: None,
            tls: Arc::clone(&tls.client),
            faults: faults.clone(),
        })
    });
    let links: Vec<PeerLink> = links.collect();
    let responses = join_all(
        links
            .iter()
            .map(|link| query_status(link, claim, process, STARTUP_TIMEOUT)),
    )
    .await;
    let mut statuses = responses.iter().flatten();
    refuse_start(
        dir,
        statuses.find_map(|(status, _)| stop_reason(dir, claim, status)),
    )?;
    Ok(highest_point(&responses))
}

/// Refuses a data directory that has less than its replica once acknowledged.
pub(crate) fn ensure_not_rolled_back(
    dir: &Path,
    has: DurablePoint,
    had: DurablePoint,
) -> Result<(), StartError> {
    refuse_start(dir, rollback_reason(dir, has, had))
}

fn refuse_start(dir: &Path, reason: Option<String>) -> Result<(), StartError> {
    match reason {
        None => Ok(()),
        Some(detail) => {
            record_left(dir, &detail);
            Err(left_error(dir, detail))
        }
    }
}

/// The members' last known addresses, or those of the first members before there is such a list.
fn known_peers(
    dir: &Path,
    me: &ReplicaIdentity,
    founders: &[Founder],
) -> Result<Vec<String>, StartError> {
    let mut peers = identity::read_peers(dir).map_err(io_error_at(dir))?;
    if peers.is_empty() {
        let others = founders.iter().filter(|founder| founder.id != me.node_id);
        peers.extend(others.map(|founder| founder.node.peer_addr.clone()));
    }
    Ok(peers)
}

/// Checks periodically until this replica stops.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut links = BTreeMap::new();
    let mut throttle = LogThrottle::default();
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut is_first = true;
    while core.stop_cause.get().is_none() {
        tick.tick().await;
        let reason = core.removal_reason(&mut links, &mut throttle, is_first);
        if let Some(detail) = reason.await {
            return core.leave(detail);
        }
        is_first = false;
    }
}

impl ReplicaCore {
    fn leave(&self, detail: String) {
        record_left(&self.data_dir, &detail);
        tracing::error!(
            detail,
            "this replica no longer belongs to its cluster; stopping"
        );
        self.stop_cause.halt(TxnError::Left(detail));
    }

    /// Returns true if Raft may see this request for a vote. Two replicas that could not reach each
    /// other at their start would otherwise hold an election before the next periodic check.
    pub(crate) fn admit_candidacy(&self, candidate: NodeId, candidacy: CandidateClaim) -> bool {
        let own = self.records.own_point();
        if let Some(detail) = rollback_reason(&self.data_dir, own, candidacy.voter_had) {
            self.leave(detail);
        }
        // A delayed request, or a candidate that has just restarted, can fail these tests too. That
        // costs one attempt, and stops nobody.
        self.stop_cause.get().is_none()
            && candidacy.candidate_has >= self.records.acknowledged(candidate)
            && !self.records.has_other_process(candidate, candidacy.process)
    }

    /// Returns why this replica no longer belongs, if another one says so.
    async fn removal_reason(
        &self,
        links: &mut BTreeMap<String, PeerLink>,
        throttle: &mut LogThrottle<String>,
        is_first: bool,
    ) -> Option<String> {
        let membership = self.membership();
        let others = membership.nodes().filter(|(id, _)| **id != self.id);
        let others: BTreeMap<String, NodeId> = others
            .filter_map(|(id, _)| Some((self.peer_node(*id)?.peer_addr, *id)))
            .collect();
        links.retain(|addr, _| others.contains_key(addr.as_str()));
        for (addr, id) in &others {
            if !links.contains_key(addr) {
                // Accept any replica at this address, because it may now belong to another cluster.
                let target = LinkTarget {
                    to: None,
                    ..self.peers.target(*id, addr)
                };
                links.insert(addr.clone(), PeerLink::open(target));
            }
        }
        let claim = MembershipClaim {
            cluster_id: self.cluster_id,
            node_id: self.id,
        };
        let responses = join_all(
            links
                .values()
                .map(|link| query_status(link, claim, self.records.process, RESPONSE_TIMEOUT)),
        )
        .await;
        let statuses = responses.iter().flatten().map(|(status, _)| status);
        // The first round makes up for a response that was too late for the check at startup. This
        // replica's leader and majority are still those of its previous process.
        let mut trusted =
            statuses.filter(|response| is_first || !self.is_mistaken_recovery(response, throttle));
        let reason = trusted.find_map(|response| stop_reason(&self.data_dir, claim, response));
        let had = highest_point(&responses);
        reason.or_else(|| rollback_reason(&self.data_dir, self.records.own_point(), had))
    }

    /// Returns true if a recovered minority claims to supersede a working majority. The operator
    /// could not see that the majority was only partitioned, and the writes that it has
    /// acknowledged since must not be lost.
    fn is_mistaken_recovery(
        &self,
        status: &MembershipStatus,
        throttle: &mut LogThrottle<String>,
    ) -> bool {
        let works =
            self.published.reach.borrow().majority && self.leadership.borrow().leader.is_some();
        match status {
            MembershipStatus::Superseded { api_addr, .. } if works => {
                if throttle
                    .observe(api_addr.clone(), Instant::now().into_std())
                    .is_some()
                {
                    tracing::warn!(
                        server = api_addr,
                        "`stoa member recover` created a separate cluster from that server's \
                         data, although the majority still works: stop that server, and start it \
                         on an empty data directory with --join"
                    );
                }
                true
            }
            MembershipStatus::Superseded { .. }
            | MembershipStatus::Removed { .. }
            | MembershipStatus::Duplicate { .. }
            | MembershipStatus::Member => false,
        }
    }

    /// Returns what this replica knows about the requesting one.
    pub(crate) async fn respond_to_claim(
        &self,
        claim: MembershipClaim,
        process: ProcessNonce,
    ) -> PeerResponse {
        if claim.cluster_id != self.cluster_id {
            return PeerResponse::Standing(self.status_of_other_cluster(claim), None);
        }
        let status = match self.running_original(claim.node_id, process).await {
            Some(peer_addr) => MembershipStatus::Duplicate { peer_addr },
            None => self.membership_status(claim).await,
        };
        PeerResponse::Standing(status, Some(self.records.acknowledged(claim.node_id)))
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
        let caught_up = tokio::time::timeout(BARRIER_TIMEOUT, self.barrier()).await;
        if matches!(caught_up, Ok(Ok(_))) && !self.has_member(claim.node_id) {
            MembershipStatus::Removed {
                api_addr: self.me.api_addr.clone(),
            }
        } else {
            MembershipStatus::Member
        }
    }

    fn status_of_other_cluster(&self, claim: MembershipClaim) -> MembershipStatus {
        let former = FormerClusters::read(&self.data_dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the list of former clusters");
            None
        });
        if former.is_some_and(|former| former.clusters.contains(&claim.cluster_id)) {
            tracing::warn!(
                id = claim.node_id,
                "instructing a member of the former cluster to stop: start it on an empty data \
                 directory with --join"
            );
            return MembershipStatus::Superseded {
                cluster_id: self.cluster_id,
                api_addr: self.me.api_addr.clone(),
            };
        }
        MembershipStatus::Member
    }

    /// True unless the applied membership lacks this id.
    fn has_member(&self, id: NodeId) -> bool {
        let latest = self.checkpointer.latest();
        latest.is_none_or(|image| image.membership.get_node(&id).is_some())
    }
}

async fn query_status(
    link: &PeerLink,
    claim: MembershipClaim,
    process: ProcessNonce,
    limit: Duration,
) -> Option<(MembershipStatus, DurablePoint)> {
    match link
        .request(PeerRequest::Standing(claim, Some(process)), limit)
        .await
    {
        Ok(PeerResponse::Standing(status, had)) => Some((status, had.unwrap_or_default())),
        Ok(_) | Err(_) => None,
    }
}

fn highest_point(responses: &[Option<(MembershipStatus, DurablePoint)>]) -> DurablePoint {
    let points = responses.iter().flatten().map(|(_, had)| *had);
    points.max().unwrap_or_default()
}

fn rollback_reason(dir: &Path, has: DurablePoint, had: DurablePoint) -> Option<String> {
    (has < had).then(|| {
        let reason = format!(
            "its disk went back, e.g. to a snapshot or an old copy: it is at term {} and entry {}, \
             but this member has acknowledged term {} and entry {}, so it must not vote again",
            has.term, has.index, had.term, had.index
        );
        with_rejoin_advice(&reason, dir, "SERVER:7443")
    })
}

/// Returns why the replica has to stop, and how its server can rejoin.
fn stop_reason(dir: &Path, claim: MembershipClaim, status: &MembershipStatus) -> Option<String> {
    let MembershipClaim {
        cluster_id,
        node_id,
    } = claim;
    let (reason, api_addr) = match status {
        MembershipStatus::Member => return None,
        MembershipStatus::Duplicate { peer_addr } => {
            return Some(format!(
                "it is a copy of the server that runs at {peer_addr}. To add this host as another \
                 server, start it on an empty data directory with a new --name, --join and --token"
            ));
        }
        MembershipStatus::Removed { api_addr } => (
            format!("replica {node_id} was removed from cluster {cluster_id:032x}"),
            api_addr,
        ),
        MembershipStatus::Superseded {
            cluster_id: new,
            api_addr,
        } => (
            format!(
                "cluster {cluster_id:032x} was given up: `stoa member recover` made cluster {new:032x} from the data \
                 of another member"
            ),
            api_addr,
        ),
    };
    Some(with_rejoin_advice(&reason, dir, api_addr))
}

fn with_rejoin_advice(reason: &str, dir: &Path, api_addr: &str) -> String {
    let dir = dir.display();
    format!(
        "{reason}. To take this server in again, run `mv {dir} {dir}.old`, and start it with --join https://{api_addr} \
         --token T instead of --initial-cluster (T is in tokens/server of a running server)"
    )
}

/// Persists the reason, so that a restart fails immediately, even if no peer is running.
fn record_left(dir: &Path, detail: &str) {
    if let Err(error) = files::replace_checksummed(&dir.join(LEFT_FILE), &format!("{detail}\n")) {
        tracing::error!(%error, "cannot record that this replica left its cluster");
    }
}

fn left_error(dir: &Path, detail: String) -> StartError {
    StartError::Left {
        dir: dir.to_owned(),
        detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_member_gets_the_reason_and_cannot_restart() {
        let dir = tempfile::tempdir().unwrap();
        let claim = MembershipClaim {
            cluster_id: 7,
            node_id: 3,
        };
        let api_addr = "h:7443".to_owned();
        let removed = MembershipStatus::Removed {
            api_addr: api_addr.clone(),
        };
        let superseded = MembershipStatus::Superseded {
            cluster_id: 8,
            api_addr,
        };
        assert_eq!(
            stop_reason(dir.path(), claim, &MembershipStatus::Member),
            None
        );
        for (reported, reason) in [(removed, "replica 3 was removed"), (superseded, "recover")] {
            ensure_member(&dir.path().join("empty")).unwrap();
            let detail = stop_reason(dir.path(), claim, &reported).unwrap();
            assert!(detail.contains(reason), "{detail}");
            assert!(detail.contains("--join https://h:7443"), "{detail}");
            record_left(dir.path(), &detail);
            let refused = ensure_member(dir.path()).unwrap_err();
            assert!(refused.to_string().contains(&detail), "{refused}");
        }
    }
}
