//! The quorum fast path: chooses which followers get an entry immediately. A lone entry (one with a
//! single transaction) first goes to just enough followers for a quorum, those that last
//! acknowledged fastest. The others get it with the next entries.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::item::NodeId;
use crate::wal::Position;

/// The leader's view of which followers are fastest and which have waiting callers. Clones share
/// it.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuorumFastPath(Arc<FastPathInner>);

#[derive(Debug, Default)]
struct FastPathInner {
    /// Callers at a follower wait for the entries up to this index.
    urgent: watch::Sender<u64>,
    ranking: Mutex<FollowerRanking>,
}

/// Which followers were the fastest.
#[derive(Debug, Default)]
struct FollowerRanking {
    /// The other voters.
    voters: BTreeSet<NodeId>,
    /// This many of them make a quorum together with the leader.
    needed: usize,
    /// The newest entry that a follower has acknowledged, and the followers that have it, in order.
    newest: u64,
    acknowledged_by: Vec<NodeId>,
    /// The fastest followers for the last entry that had a quorum.
    fastest: Vec<NodeId>,
    /// The follower that forwarded the only transaction of the latest entry, if it waits to apply
    /// that entry itself.
    forwarder: Option<NodeId>,
    /// The last follower that was notified that an entry is on the leader's disk, and that entry.
    notified: (NodeId, Position),
    /// The last entry that a follower may know to be committed before the leader does.
    last_notified_entry: Position,
}

impl QuorumFastPath {
    /// Marks entries up to `index` as urgent, because a caller on a follower waits for them.
    pub(crate) fn mark_urgent(&self, index: u64) {
        self.0
            .urgent
            .send_if_modified(|known| index > std::mem::replace(known, index.max(*known)));
    }

    pub(crate) fn watch_urgent(&self) -> watch::Receiver<u64> {
        self.0.urgent.subscribe()
    }

    /// Sets the other voters. `None` during a joint configuration, when a count does not define a
    /// quorum.
    pub(crate) fn set_voters(&self, voters: Option<BTreeSet<NodeId>>) {
        self.ranking().set_voters(voters);
    }

    /// Records that the follower has this entry on disk.
    pub(crate) fn record_stored(&self, follower: NodeId, index: u64) {
        self.ranking().record_stored(follower, index);
    }

    /// Prioritizes this follower for the next entry, because a caller there waits for it.
    pub(crate) fn prefer(&self, follower: NodeId) {
        self.ranking().prefer(follower);
    }

    /// Sets the follower that waits for the next entry, which holds one transaction.
    pub(crate) fn set_forwarder(&self, follower: Option<NodeId>) {
        self.ranking().forwarder = follower;
    }

    /// Returns the follower to notify when the latest entry is on the leader's disk.
    pub(crate) fn forwarder(&self) -> Option<NodeId> {
        self.ranking().forwarder
    }

    /// Records that the leader is about to notify a follower of entries up to this one.
    pub(crate) fn will_notify(&self, entry: Position) {
        self.ranking().last_notified_entry = entry;
    }

    /// Records that the leader has notified this follower.
    pub(crate) fn record_notified(&self, follower: NodeId, entry: Position) {
        self.ranking().notified = (follower, entry);
    }

    /// Returns the read index for this term, given the leader's commit index. It also covers
    /// entries that a follower may already have acknowledged to a client.
    pub(crate) fn read_index(&self, term: u64, committed: u64) -> u64 {
        self.ranking().read_index(term, committed)
    }

    /// True if the follower learns by itself that the entry is committed.
    pub(crate) fn learns_commit_itself(&self, follower: NodeId, entry: Position) -> bool {
        let (notified, (term, upto)) = self.ranking().notified;
        notified == follower && entry.0 == term && entry.1 <= upto
    }

    /// Records that the follower did not respond.
    pub(crate) fn record_no_response(&self, follower: NodeId) {
        self.ranking().record_no_response(follower);
    }

    /// Returns true if a commit does not need this follower's acknowledgement.
    pub(crate) fn can_wait(&self, follower: NodeId) -> bool {
        self.ranking().can_wait(follower)
    }

    fn ranking(&self) -> MutexGuard<'_, FollowerRanking> {
        self.0
            .ranking
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl FollowerRanking {
    fn set_voters(&mut self, voters: Option<BTreeSet<NodeId>>) {
        let voters = voters.unwrap_or_default();
        if voters != self.voters {
            // More than half of n + 1 voters.
            let needed = voters.len().div_ceil(2);
            // A follower may still act on an earlier notification, whatever the membership is now.
            *self = Self {
                voters,
                needed,
                notified: self.notified,
                last_notified_entry: self.last_notified_entry,
                ..Self::default()
            };
        }
    }

    fn record_stored(&mut self, follower: NodeId, index: u64) {
        if index < self.newest || !self.voters.contains(&follower) {
            return;
        }
        if index > self.newest {
            self.newest = index;
            self.acknowledged_by.clear();
        }
        if !self.acknowledged_by.contains(&follower) {
            self.acknowledged_by.push(follower);
        }
        if self.acknowledged_by.len() == self.needed && self.fastest != self.acknowledged_by {
            self.fastest.clone_from(&self.acknowledged_by);
        }
    }

    fn read_index(&self, term: u64, committed: u64) -> u64 {
        match self.last_notified_entry {
            (notified_term, index) if notified_term == term => index.max(committed),
            // This leader has already committed everything that followers acknowledged in earlier
            // terms.
            _ => committed,
        }
    }

    fn prefer(&mut self, follower: NodeId) {
        if self.fastest.is_empty() || self.fastest.contains(&follower) {
            return;
        }
        if self.voters.contains(&follower) {
            self.fastest.pop();
            self.fastest.insert(0, follower);
        }
    }

    fn record_no_response(&mut self, follower: NodeId) {
        if self.fastest.contains(&follower) {
            self.fastest.clear();
        }
    }

    fn can_wait(&self, follower: NodeId) -> bool {
        !self.fastest.is_empty() && !self.fastest.contains(&follower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranking(voters: impl IntoIterator<Item = NodeId>) -> FollowerRanking {
        let mut ranking = FollowerRanking::default();
        ranking.set_voters(Some(voters.into_iter().collect()));
        ranking
    }

    fn waiting(ranking: &FollowerRanking) -> Vec<NodeId> {
        (2..8).filter(|id| ranking.can_wait(*id)).collect()
    }

    #[test]
    fn the_fastest_quorum_gets_entries_first() {
        // Of three voters one other is needed, of five two. With one or two voters there is no
        // choice. Learners can always wait.
        for (voters, acks, expected) in [
            (vec![2, 3], vec![], vec![]),
            (vec![2, 3], vec![(3, 7)], vec![2, 4, 5, 6, 7]),
            (vec![2, 3], vec![(3, 7), (2, 7)], vec![2, 4, 5, 6, 7]),
            (vec![2, 3], vec![(3, 7), (2, 8)], vec![3, 4, 5, 6, 7]),
            (vec![2, 3], vec![(3, 7), (2, 6)], vec![2, 4, 5, 6, 7]),
            (vec![2, 3], vec![(4, 7), (3, 7)], vec![2, 4, 5, 6, 7]),
            (vec![2, 3, 4, 5], vec![(3, 7)], vec![]),
            (vec![2, 3, 4, 5], vec![(3, 7), (3, 7)], vec![]),
            (
                vec![2, 3, 4, 5],
                vec![(3, 7), (5, 7), (4, 8)],
                vec![2, 4, 6, 7],
            ),
            (vec![2], vec![(2, 7)], vec![3, 4, 5, 6, 7]),
            (vec![], vec![(2, 7)], vec![]),
        ] {
            let mut favour = ranking(voters.clone());
            for (follower, index) in &acks {
                favour.record_stored(*follower, *index);
            }
            assert_eq!(waiting(&favour), expected, "{voters:?} {acks:?}");
        }
    }

    #[test]
    fn the_forwarder_joins_the_fastest() {
        // The voters, the first acknowledgements, the forwarder, and the followers that can then
        // wait.
        for (voters, acks, forwarder, expected) in [
            (vec![2, 3], vec![3], 2, vec![3, 4, 5, 6, 7]),
            (vec![2, 3], vec![3], 3, vec![2, 4, 5, 6, 7]),
            (vec![2, 3, 4, 5], vec![3, 5], 4, vec![2, 5, 6, 7]),
            // A learner counts for no quorum, and an unknown follower may be slow.
            (vec![2, 3], vec![3], 4, vec![2, 4, 5, 6, 7]),
            (vec![2, 3], vec![], 2, vec![]),
        ] {
            let mut favour = ranking(voters.clone());
            for follower in &acks {
                favour.record_stored(*follower, 7);
            }
            favour.prefer(forwarder);
            assert_eq!(
                waiting(&favour),
                expected,
                "{voters:?} {acks:?} {forwarder}"
            );
        }
    }

    #[test]
    fn the_read_index_covers_entries_that_a_follower_acknowledged() {
        let ranking = FollowerRanking {
            last_notified_entry: (5, 40),
            ..FollowerRanking::default()
        };
        assert_eq!(ranking.read_index(5, 38), 40);
        assert_eq!(ranking.read_index(5, 41), 41);
        assert_eq!(ranking.read_index(6, 38), 38, "notified in an earlier term");
        let mut ranking = ranking;
        for voters in [Some(BTreeSet::from([2, 4])), None] {
            ranking.set_voters(voters);
            assert_eq!(ranking.read_index(5, 38), 40, "whoever votes now");
        }
    }

    #[test]
    fn new_and_lost_voters_reset_the_ranking() {
        let mut favour = ranking([2, 3]);
        favour.record_stored(3, 7);
        favour.set_voters(Some(BTreeSet::from([2, 3])));
        assert!(favour.can_wait(2));
        favour.set_voters(None);
        favour.record_stored(3, 8);
        assert!(waiting(&favour).is_empty());
        favour.set_voters(Some(BTreeSet::from([2, 4])));
        favour.record_stored(4, 8);
        assert!(favour.can_wait(2) && !favour.can_wait(4));
        favour.record_no_response(2);
        assert!(favour.can_wait(2));
        favour.record_no_response(4);
        assert!(waiting(&favour).is_empty());
    }
}
