//! `LeaderConfirmations`: when each follower last confirmed that this replica leads.
//!
//! openraft matches the response to an append with requests by log id. It therefore also credits
//! the response to later appends without entries, which have no response yet. After a pause, an
//! old response could then confirm a deposed leader for a new read. These records pair each response
//! with its own request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::item::NodeId;
use crate::progress::DurablePoint;

/// What each follower has acknowledged. Clones share the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderConfirmations(Arc<Mutex<BTreeMap<NodeId, FollowerConfirmation>>>);

#[derive(Debug)]
struct FollowerConfirmation {
    /// The term and sending time of the latest append whose vote it has accepted.
    accepted: (u64, Instant),
    stored: DurablePoint,
}

impl LeaderConfirmations {
    /// Records the response to an append. `stored` is its last index, unless it was a conflict.
    pub(crate) fn record(&self, follower: NodeId, term: u64, sent: Instant, stored: Option<u64>) {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = latest.entry(follower).or_insert(FollowerConfirmation {
            accepted: (term, sent),
            stored: DurablePoint::default(),
        });
        known.accepted = known.accepted.max((term, sent));
        if let Some(index) = stored {
            known.stored = known.stored.max(DurablePoint { term, index });
        }
    }

    /// Returns the highest point that the follower has acknowledged to this replica.
    pub(crate) fn stored(&self, follower: NodeId) -> DurablePoint {
        let latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        latest
            .get(&follower)
            .map(|it| it.stored)
            .unwrap_or_default()
    }

    /// Returns true if the follower has accepted an append of this term, sent at `since` or later.
    pub(crate) fn has_confirmed(&self, follower: NodeId, term: u64, since: Instant) -> bool {
        let latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = latest.get(&follower).map(|it| &it.accepted);
        last.is_some_and(|(of, sent)| *of == term && *sent >= since)
    }

    /// Returns true if, in each configuration, the leader and the followers that have accepted an
    /// append of this term, sent at `since` or later, are a majority.
    pub(crate) fn has_quorum(
        &self,
        (leader, term): (NodeId, u64),
        since: Instant,
        configs: &[BTreeSet<NodeId>],
    ) -> bool {
        let confirms =
            |voter: &&NodeId| **voter == leader || self.has_confirmed(**voter, term, since);
        let mut configs = configs.iter();
        configs.all(|voters| voters.iter().filter(confirms).count() * 2 > voters.len())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_requests_of_this_term_that_follow_the_read_confirm_it() {
        let confirmations = LeaderConfirmations::default();
        let before = Instant::now();
        let read = before + Duration::from_secs(1);
        let is_confirmed = |configs: &[&[NodeId]]| {
            let configs = configs.iter().map(|it| it.iter().copied().collect());
            confirmations.has_quorum((1, 5), read, &configs.collect::<Vec<_>>())
        };
        assert!(is_confirmed(&[&[1]]));
        confirmations.record(2, 5, before, None);
        confirmations.record(3, 4, read, None);
        assert!(!is_confirmed(&[&[1, 2, 3]]));

        confirmations.record(2, 5, read, None);
        confirmations.record(2, 5, before, None);
        assert!(is_confirmed(&[&[1, 2, 3]]));
        assert!(!is_confirmed(&[&[1, 2, 3], &[1, 3, 4]]));
        assert!(!is_confirmed(&[&[2, 3, 4]]));
    }
}
