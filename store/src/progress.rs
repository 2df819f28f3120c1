//! Judges a member by what it has replicated: whether it keeps up, and whether its disk went back.

use serde::{Deserialize, Serialize};

use crate::wal::WalState;

/// A member is behind if it lacks entries that are this old. That is a dozen pings, so a short
/// stall does not count.
const LAG_MAX_MS: u64 = 3_000;

/// A term that a member has on disk, and the index up to which it has the log of that term's leader.
///
/// No crash takes a member below such a point: its term only grows, and only the leader of a later
/// term truncates those entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DurablePoint {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl DurablePoint {
    /// Returns the highest point that a replica with this log can have acknowledged. After a
    /// snapshot, its state may be ahead of its log.
    pub(crate) fn upper_bound(log: WalState, applied: u64) -> Self {
        Self {
            term: log.vote.map_or(0, |vote| vote.term),
            index: log.last.map_or(0, |(_, index)| index).max(applied),
        }
    }
}

/// How far another member's applied index trails this replica's, in time. A number of entries would
/// say nothing: a busy cluster writes thousands in a second, and an idle one none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationLag {
    /// The member has all that this replica had then.
    caught_up_ms: Option<u64>,
    /// This replica's index at `goal_ms`, which the member has to reach next.
    goal: u64,
    goal_ms: u64,
}

impl ReplicationLag {
    pub(crate) const fn new(now_ms: u64) -> Self {
        Self {
            caught_up_ms: Some(now_ms),
            goal: 0,
            goal_ms: now_ms,
        }
    }

    pub(crate) fn observe(&mut self, applied: u64, own: u64, now_ms: u64) {
        if applied >= own.min(self.goal) {
            self.caught_up_ms = Some(if applied >= own { now_ms } else { self.goal_ms });
            self.goal = own;
            self.goal_ms = now_ms;
        }
    }

    /// Forgets the member's progress: it may have restarted with less than it had.
    pub(crate) const fn reset(&mut self) {
        self.caught_up_ms = None;
    }

    pub(crate) fn is_behind(&self, now_ms: u64) -> bool {
        self.caught_up_ms
            .is_none_or(|at_ms| now_ms > at_ms + LAG_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::WalVote;

    #[test]
    fn a_restarted_member_counts_once_it_has_caught_up() {
        let mut lag = ReplicationLag::new(0);
        lag.observe(9, 9, 0);
        lag.reset();
        lag.observe(4, 9, 1);
        assert!(lag.is_behind(1));
        lag.observe(9, 9, 2);
        assert!(!lag.is_behind(2));
    }

    #[test]
    fn only_a_disk_that_went_back_is_below_what_it_acknowledged() {
        let acknowledged = DurablePoint { term: 4, index: 20 };
        for (case, term, last, applied, went_back) in [
            ("lost an unsynced tail", 4, (4, 20), 3, false),
            ("truncated by the next leader", 5, (3, 11), 3, false),
            ("crashed after a snapshot", 4, (2, 5), 20, false),
            ("forgot an entry", 4, (4, 19), 19, true),
            ("forgot a vote", 3, (3, 90), 3, true),
        ] {
            let vote = WalVote {
                term,
                committed: true,
                node: 1,
            };
            let log = WalState {
                vote: Some(vote),
                last: Some(last),
                ..WalState::default()
            };
            let own = DurablePoint::upper_bound(log, applied);
            assert_eq!(own < acknowledged, went_back, "{case}");
        }
    }

    #[test]
    fn a_member_is_behind_if_it_lacks_old_entries() {
        // One sample a second.
        for (case, theirs, own, is_behind) in [
            ("idle", [7; 5], [7; 5], false),
            (
                "busy",
                [1, 900, 1900, 2900, 3900],
                [800, 1800, 2800, 3800, 4800],
                false,
            ),
            ("stuck", [7; 5], [8; 5], true),
            ("too slow", [1, 2, 3, 4, 5], [10, 20, 30, 40, 50], true),
            ("caught up", [1, 1, 1, 1, 9], [9; 5], false),
        ] {
            let mut lag = ReplicationLag::new(0);
            for (second, (theirs, own)) in (0..).zip(theirs.into_iter().zip(own)) {
                lag.observe(theirs, own, second * 1_000);
            }
            assert_eq!(lag.is_behind(4_000), is_behind, "{case}");
            assert!(lag.is_behind(8_000), "{case}, and then silent");
        }
    }
}
