//! Checks whether this replica is still a member of its cluster. It polls the others, because it is
//! not notified.
//!
//! A removed member no longer hears from a leader, or was down when it was removed. It stops
//! permanently. So does a member that a recovery has left behind, unless it has entries that the
//! recovered cluster lacks (`split.rs`).
//!
//! A copy of a running member stops too, and so does a replica whose disk went back: it has forgotten
//! votes and entries, as a wiped one has (decision 073). The data stays untouched.

mod claims;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::edge::core::ReplicaCore;
use crate::edge::data_dir::io_error_at;
use crate::edge::files;
use crate::edge::identity::{self, ReplicaIdentity};
use crate::edge::link::{LinkTarget, PeerLink};
use crate::edge::options::PeerTls;
use crate::edge::split_records::SplitRecords;
use crate::error::{StartError, TxnError};
use crate::faults::Faults;
use crate::item::NodeId;
use crate::member::RaftNode;
use crate::progress::DurablePoint;
use crate::split::{OriginalReplica, Split, SplitState};
use crate::wal::WalState;
use crate::wire::{
    CandidateClaim, Founder, MembershipClaim, MembershipReply, MembershipStatus, ProcessNonce,
};

/// Interval between rounds. In each round, a replica sends one small request to every other member.
const INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the check at startup. Only a peer that vanished silently uses it up.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(300);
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
    splits: &SplitRecords,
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
    let replies = query_all(&links, claim, process, splits, STARTUP_TIMEOUT).await;
    refuse_start(dir, stop_reason(dir, claim, &replies))?;
    Ok(highest_point(&replies))
}

/// Judges the splits before Raft starts. Refuses a data directory whose side is given up.
pub(crate) fn ensure_not_abandoned(
    dir: &Path,
    me: &RaftNode,
    splits: &SplitRecords,
    log: WalState,
) -> Result<(), StartError> {
    let replica = original_replica(log, None);
    let abandoned = splits.update(|splits| {
        let superseded = splits.judge(replica, &me.api_addr);
        let split = superseded.as_ref().or(splits.lost())?;
        Some(abandoned_reason(dir, splits.cluster_id, split))
    });
    refuse_start(dir, abandoned)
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
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while core.stop_cause.get().is_none() {
        tick.tick().await;
        // A replica passes an administrator's decision on to its own side before it obeys.
        let has_lost = core.splits.get().lost().is_some();
        if let Some(detail) = core.removal_reason(&mut links).await {
            return core.leave(detail);
        }
        let abandoned = if has_lost {
            core.splits.get().lost().cloned()
        } else {
            core.judge_splits().await
        };
        if let Some(split) = abandoned {
            return core.leave(abandoned_reason(&core.data_dir, core.cluster_id, &split));
        }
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
    async fn removal_reason(&self, links: &mut BTreeMap<String, PeerLink>) -> Option<String> {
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
        let links: Vec<PeerLink> = links.values().cloned().collect();
        let process = self.records.process;
        let replies = query_all(&links, claim, process, &self.splits, RESPONSE_TIMEOUT).await;
        let had = highest_point(&replies);
        stop_reason(&self.data_dir, claim, &replies)
            .or_else(|| rollback_reason(&self.data_dir, self.records.own_point(), had))
    }

    /// Returns a split for which this replica stops. It has refused writes since it learnt of the
    /// split, so its log no longer grows by writes of its own.
    async fn judge_splits(&self) -> Option<Split> {
        if !self.splits.get().needs_judgement() {
            return None;
        }

        // After a restart, a replica remembers a leader that may be long gone.
        let has_quorum = self.catches_up().await;
        let image = self.checkpointer.latest().filter(|_| has_quorum);
        let last_write_ms = image.map(|image| image.state.counters().newest_ms);
        let replica = original_replica(self.log.state(), last_write_ms);
        self.splits
            .update(|splits| splits.judge(replica, &self.me.api_addr))
    }
}

/// `last_write_ms` is `None` without a quorum.
fn original_replica(log: WalState, last_write_ms: Option<u64>) -> OriginalReplica {
    OriginalReplica {
        last_entry: log.last.max(log.purged).unwrap_or_default(),
        last_write_ms: last_write_ms.unwrap_or_default(),
        has_quorum: last_write_ms.is_some(),
    }
}

/// Sends the claim to each peer, and takes over what they know of splits.
async fn query_all(
    links: &[PeerLink],
    claim: MembershipClaim,
    process: ProcessNonce,
    splits: &SplitRecords,
    limit: Duration,
) -> Vec<MembershipReply> {
    let own = splits.get().all;
    let queries = links
        .iter()
        .map(|link| claims::query(link, claim, process, own.clone(), limit));
    let replies: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
    splits.update(|splits| {
        for reply in &replies {
            splits.merge(reply.cluster_id, &reply.splits);
        }
    });
    replies
}

fn highest_point(replies: &[MembershipReply]) -> DurablePoint {
    let points = replies.iter().map(|reply| reply.had);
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
fn stop_reason(dir: &Path, claim: MembershipClaim, replies: &[MembershipReply]) -> Option<String> {
    let MembershipClaim {
        cluster_id,
        node_id,
    } = claim;
    replies.iter().find_map(|reply| match &reply.status {
        MembershipStatus::Member | MembershipStatus::Superseded { .. } => None,
        MembershipStatus::Duplicate { peer_addr } => Some(format!(
            "it is a copy of the server that runs at {peer_addr}. To add this host as another \
             server, start it on an empty data directory with a new --name, --join and --token"
        )),
        MembershipStatus::Removed { api_addr } => {
            let reason = format!("replica {node_id} was removed from cluster {cluster_id:032x}");
            Some(with_rejoin_advice(&reason, dir, api_addr))
        }
    })
}

fn abandoned_reason(dir: &Path, cluster_id: u128, split: &Split) -> String {
    let cause = if let SplitState::Decided { kept, .. } = split.state {
        format!(
            "`stoa member resolve` has kept the {kept} side of the split that `stoa member recover` \
             made. `stoa snapshot save FILE --from-data-dir DIR` still saves this side's data"
        )
    } else {
        format!(
            "`stoa member recover` made cluster {:032x} from the data of another member, which \
             had all of this one's writes",
            split.recovered
        )
    };
    let reason = format!("cluster {cluster_id:032x} was given up: {cause}");
    let api_addr = split.other_api(cluster_id).unwrap_or("SERVER:7443");
    with_rejoin_advice(&reason, dir, api_addr)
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
        let reply = |status| MembershipReply {
            cluster_id: 7,
            status,
            had: DurablePoint::default(),
            splits: Vec::new(),
        };
        let member = [reply(MembershipStatus::Member)];
        assert_eq!(stop_reason(dir.path(), claim, &member), None);

        let api_addr = "h:7443".to_owned();
        let split = Split::without_fork(7, 8, api_addr.clone());
        let removed = [reply(MembershipStatus::Removed { api_addr })];
        let removed = stop_reason(dir.path(), claim, &removed).unwrap();
        let abandoned = abandoned_reason(dir.path(), 7, &split);
        for (detail, reason) in [(removed, "replica 3 was removed"), (abandoned, "recover")] {
            ensure_member(&dir.path().join("empty")).unwrap();
            assert!(detail.contains(reason), "{detail}");
            assert!(detail.contains("--join https://h:7443"), "{detail}");
            record_left(dir.path(), &detail);
            let refused = ensure_member(dir.path()).unwrap_err();
            assert!(refused.to_string().contains(&detail), "{refused}");
        }
    }
}
