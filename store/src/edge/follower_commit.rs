//! Follower-side commit: lets a follower detect a commit without a round trip to the leader.
//!
//! An entry of the leader's own term is committed once a quorum has it on disk, whether or not the
//! leader knows. Two of three members are a quorum. So after a follower has forwarded a lone write,
//! the leader notifies it when the entry is on the leader's disk. Once the follower has it on disk
//! too, it applies the entry and responds.
//!
//! A write may thus be acknowledged before the leader knows that it is committed. Reads stay
//! linearizable, because the read index covers every entry that the leader has notified a follower
//! of.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::raft::AppendEntriesRequest;

use crate::edge::core::ReplicaCore;
use crate::edge::log::log_id_at;
use crate::item::NodeId;
use crate::raft::{LogId, Types, Vote};
use crate::wal::Position;
use crate::wire::{LeaderStoredNotice, PeerRequest};

/// Runs whenever more of the log is durable. As leader, notifies the waiting follower. As follower,
/// checks the leader's notice.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut durable = core.log.durable();
    let mut notices = core.leader_notice.subscribe();
    let mut known = 0;
    loop {
        tokio::select! {
            changed = durable.changed() => if changed.is_err() {
                return;
            },
            // The core owns the sender, so this cannot fail.
            _ = notices.changed() => {}
        }
        let here = *durable.borrow_and_update();
        let forwarder = core.fast_path.forwarder();
        if let Some(forwarder) = forwarder
            && core.leadership.borrow().is_local
        {
            notify(&core, forwarder, here).await;
        }
        let notice = *notices.borrow_and_update();
        if let Some((vote, commit)) =
            notice.and_then(|stored| newly_committed(&stored, here, known))
        {
            known = commit.index;
            // Synthesize the commit notification that the leader will send.
            let commit_notice = AppendEntriesRequest::<Types> {
                vote,
                prev_log_id: Some(commit),
                entries: Vec::new(),
                leader_commit: Some(commit),
            };
            if core.raft.append_entries(commit_notice).await.is_err() {
                return;
            }
        }
    }
}

/// Notifies the waiting member that its entry is on this leader's disk, if the two form a quorum.
async fn notify(core: &ReplicaCore, forwarder: NodeId, here: Position) {
    let me = core.id;
    let last = log_id_at(here);
    let leads = core.raft.with_raft_state(move |state| {
        let membership = state.membership_state.effective().membership();
        let vote = *state.vote_ref();
        pair_commits(me, forwarder, &vote, membership.get_joint_config(), &last).then_some(vote)
    });
    let vote = leads.await;
    let link = core.control_link(forwarder);
    let Ok(Some(vote)) = vote else {
        return;
    };
    let Some(link) = link else {
        return;
    };
    core.fast_path.will_notify(here);
    if link.notify(PeerRequest::Stored(LeaderStoredNotice { vote, last })) {
        core.fast_path.record_notified(forwarder, here);
    }
}

/// True if an entry is committed once it is on the disks of this leader and of the other member.
fn pair_commits(
    me: NodeId,
    other: NodeId,
    vote: &Vote,
    configs: &[BTreeSet<NodeId>],
    last: &LogId,
) -> bool {
    is_leader(me, vote)
        && is_quorum(me, other, configs)
        && last.leader_id.term == vote.leader_id.term
}

/// True if this vote makes the member the leader.
pub(crate) fn is_leader(me: NodeId, vote: &Vote) -> bool {
    vote.committed && vote.leader_id.voted_for == me
}

/// True if the two are more than half of the voters. While the membership changes, there are two
/// sets of voters, and the two must be a quorum of both.
pub(crate) fn is_quorum(one: NodeId, other: NodeId, configs: &[BTreeSet<NodeId>]) -> bool {
    let [voters] = configs else { return false };
    let both = BTreeSet::from([one, other]);
    both.is_subset(voters) && both.len() * 2 > voters.len()
}

/// Returns the committed entry, given the leader's notice and the local durable position, if it is
/// beyond `known`. This must be exact: Raft trusts the commit index in a leader's message without
/// further checks.
fn newly_committed(
    notice: &LeaderStoredNotice,
    here: Position,
    known: u64,
) -> Option<(Vote, LogId)> {
    let (term, index) = here;
    // A local entry of the leader's term implies that all earlier entries match the leader's.
    let same_term = notice.last.leader_id.term == term && notice.vote.leader_id.term == term;
    let index = index.min(notice.last.index);
    (same_term && index > known).then(|| (notice.vote, log_id_at((term, index))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    const ME: NodeId = 1;

    fn ids(ids: &[NodeId]) -> BTreeSet<NodeId> {
        ids.iter().copied().collect()
    }

    #[test]
    fn two_of_three_commit_only_entries_of_the_leaders_term() {
        let led = Vote::new_committed(5, ME);
        let last = log_id(5, 40);
        let three = [ids(&[1, 2, 3])];
        let table = [
            ("of three", led, &three[..], 2, last, true),
            ("of two", led, &[ids(&[1, 2])], 2, last, true),
            (
                "five need a third",
                led,
                &[ids(&[1, 2, 3, 4, 5])],
                2,
                last,
                false,
            ),
            ("a learner", led, &three, 4, last, false),
            ("itself", led, &three, ME, last, false),
            ("the leader left", led, &[ids(&[2, 3])], 2, last, false),
            (
                "members change",
                led,
                &[ids(&[1, 2, 3]), ids(&[1, 2, 4])],
                2,
                last,
                false,
            ),
            ("an earlier term's", led, &three, 2, log_id(4, 40), false),
            ("not elected yet", Vote::new(5, ME), &three, 2, last, false),
            (
                "another leads",
                Vote::new_committed(5, 3),
                &three,
                2,
                last,
                false,
            ),
        ];
        for (name, vote, configs, other, last, expected) in table {
            assert_eq!(
                pair_commits(ME, other, &vote, configs, &last),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn an_entry_on_both_disks_is_committed_once() {
        let reported = LeaderStoredNotice {
            vote: Vote::new_committed(5, ME),
            last: log_id(5, 40),
        };
        let index = |here, known| {
            newly_committed(&reported, here, known).map(|(_, at)| (at.leader_id.term, at.index))
        };
        assert_eq!(index((5, 40), 39), Some((5, 40)));
        assert_eq!(index((5, 38), 37), Some((5, 38)), "not all is here yet");
        assert_eq!(
            index((5, 42), 39),
            Some((5, 40)),
            "the leader's notice covers less"
        );
        assert_eq!(index((5, 40), 40), None, "known already");
        assert_eq!(index((4, 40), 30), None, "nothing of this term is here");
        assert_eq!(index((6, 40), 30), None, "another leads by now");
    }
}
