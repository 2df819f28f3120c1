//! Decides from missed pings whether a replica is partitioned from the quorum.

use std::collections::{BTreeMap, BTreeSet};

use crate::item::NodeId;

/// Consecutive missed pings after which a member is unreachable. That is 1.25 to 1.5 s: long enough
/// for a CPU-starved member, and short enough to detect a partition within 2 s.
pub(crate) const MISSED_PINGS_MAX: u32 = 6;
/// The same limit for a leader that the others still follow. Until then they may be electing
/// another one, and a request that waits is served sooner than one that is refused and retried.
const LEADER_MISSED_PINGS_MAX: u32 = 12;

/// A replica's view of the other members.
#[derive(Debug)]
pub(crate) struct PeerReachability<'a> {
    pub(crate) me: NodeId,
    /// The voters; two sets while the membership changes.
    pub(crate) configs: &'a [BTreeSet<NodeId>],
    pub(crate) leader: Option<NodeId>,
    /// The number of pings that each other member has missed since its last response.
    pub(crate) missed: BTreeMap<NodeId, u32>,
}

impl PeerReachability<'_> {
    /// Returns true if this replica reaches a majority of the voters, and their leader.
    pub(crate) fn has_quorum(&self) -> bool {
        let lost_leader = self
            .leader
            .is_some_and(|id| self.missed(id) >= LEADER_MISSED_PINGS_MAX);
        !lost_leader
            && self
                .configs
                .iter()
                .all(|voters| self.reaches_majority(voters))
    }

    fn reaches_majority(&self, voters: &BTreeSet<NodeId>) -> bool {
        let reached = voters
            .iter()
            .filter(|id| self.missed(**id) < MISSED_PINGS_MAX);
        // A replica that has just joined knows no voters yet.
        voters.is_empty() || reached.count() * 2 > voters.len()
    }

    fn missed(&self, id: NodeId) -> u32 {
        if id == self.me {
            return 0;
        }
        self.missed.get(&id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The case name, the voters, the leader, the missed pings per member, and whether replica 1
    /// has a quorum.
    type Case<'a> = (
        &'a str,
        &'a [&'a [NodeId]],
        Option<NodeId>,
        &'a [(NodeId, u32)],
        bool,
    );

    const ONE: &[&[NodeId]] = &[&[1]];
    const TWO: &[&[NodeId]] = &[&[1, 2]];
    const THREE: &[&[NodeId]] = &[&[1, 2, 3]];
    const FIVE: &[&[NodeId]] = &[&[1, 2, 3, 4, 5]];
    const JOINT: &[&[NodeId]] = &[&[1, 2, 3], &[1, 4, 5]];

    const TABLE: &[Case<'_>] = &[
        ("alone", ONE, Some(1), &[], true),
        ("nobody known yet", &[&[]], None, &[], true),
        ("all respond", THREE, Some(1), &[(2, 1), (3, 2)], true),
        ("a pause", THREE, Some(1), &[(2, 5), (3, 5)], true),
        ("one is lost", THREE, Some(1), &[(2, 99), (3, 0)], true),
        ("both are lost", THREE, Some(1), &[(2, 6), (3, 6)], false),
        (
            "a follower is cut off",
            THREE,
            Some(2),
            &[(2, 6), (3, 6)],
            false,
        ),
        ("a pair needs both", TWO, Some(1), &[(2, 6)], false),
        (
            "two of five are lost",
            FIVE,
            Some(1),
            &[(2, 9), (3, 9)],
            true,
        ),
        (
            "three of five",
            FIVE,
            Some(1),
            &[(2, 9), (3, 9), (4, 9)],
            false,
        ),
        (
            "only learners are lost",
            THREE,
            Some(1),
            &[(7, 99), (8, 99)],
            true,
        ),
        ("an election", THREE, Some(2), &[(2, 11), (3, 0)], true),
        (
            "the others still follow",
            THREE,
            Some(2),
            &[(2, 12), (3, 0)],
            false,
        ),
        ("nobody leads", THREE, None, &[(2, 99), (3, 0)], true),
        (
            "half of the new voters",
            JOINT,
            Some(1),
            &[(4, 6), (5, 6)],
            false,
        ),
        ("some of both", JOINT, Some(1), &[(3, 6), (5, 6)], true),
        (
            "a learner alone",
            &[&[2, 3]],
            Some(2),
            &[(2, 6), (3, 6)],
            false,
        ),
        ("a learner", &[&[2, 3]], Some(2), &[(2, 0), (3, 0)], true),
    ];

    #[test]
    fn quorum_requires_a_reachable_majority() {
        for (name, voters, leader, missed, expected) in TABLE {
            let configs = voters.iter().map(|ids| ids.iter().copied().collect());
            let configs: Vec<BTreeSet<NodeId>> = configs.collect();
            let circle = PeerReachability {
                me: 1,
                configs: &configs,
                leader: *leader,
                missed: missed.iter().copied().collect(),
            };
            assert_eq!(circle.has_quorum(), *expected, "{name}");
        }
    }
}
