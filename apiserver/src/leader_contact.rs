//! `LeaderContact`: finds the outages in the times at which a server has seen a working leader.

use stoa_manifests::kinds::recovery::OUTAGE_MIN_MS;
use stoa_manifests::wire::ServerOutage;

/// For how long later leaders report a gap that began and ended in one epoch. The leader of that epoch
/// may fail before it has stored the gap, although its status already has its epoch. The time
/// without a leader does not count.
const UNSTORED_MAX_MS: u64 = 30_000;

/// When one server last knew of a working leader, by its own clock.
#[derive(Debug, Default)]
pub struct LeaderContact {
    /// When a leader last worked.
    seen_ms: Option<u64>,
    /// That leader's epoch, unless this server has restarted since.
    seen_epoch: Option<u64>,
    /// The last gap in that. Only the leader of the epoch in which it ended reports it: for any other
    /// server, it may have been its own downtime.
    gap: Option<ContactGap>,
}

#[derive(Clone, Copy, Debug)]
struct ContactGap {
    epoch: u64,
    from_ms: Option<u64>,
    until_ms: u64,
    is_within_epoch: bool,
}

impl LeaderContact {
    /// Starts with the time that the server's last run has saved.
    #[must_use]
    pub fn new(seen_ms: Option<u64>) -> Self {
        Self {
            seen_ms,
            ..Self::default()
        }
    }

    /// Notes that the leader of this epoch works.
    pub fn record(&mut self, epoch: u64, now_ms: u64) {
        self.gap = self.latest_gap(epoch, now_ms);
        self.seen_ms = Some(now_ms);
        self.seen_epoch = Some(epoch);
    }

    fn latest_gap(&self, epoch: u64, now_ms: u64) -> Option<ContactGap> {
        let is_recent = |seen_ms: u64| now_ms.abs_diff(seen_ms) <= OUTAGE_MIN_MS;
        let unstored = self.gap.filter(|gap| {
            let worked_ms = self.seen_ms.unwrap_or(0).saturating_sub(gap.until_ms);
            gap.is_within_epoch && worked_ms <= UNSTORED_MAX_MS
        });
        if self.seen_ms.is_some_and(is_recent) {
            return self.gap.filter(|gap| gap.epoch == epoch).or(unstored);
        }
        // A gap that may not be stored yet must not be forgotten for the next one.
        let from_ms = unstored.map_or(self.seen_ms, |gap| gap.from_ms);
        Some(ContactGap {
            epoch,
            // After the clock was set back, the length is unknown.
            from_ms: from_ms.filter(|from_ms| *from_ms < now_ms),
            until_ms: now_ms,
            is_within_epoch: self.seen_epoch == Some(epoch),
        })
    }

    /// Returns the outage that the leader of this epoch has ended.
    #[must_use]
    pub fn outage(&self, epoch: u64, now_ms: u64) -> Option<ServerOutage> {
        self.latest_gap(epoch, now_ms).map(|gap| ServerOutage {
            ended_ago_ms: now_ms.saturating_sub(gap.until_ms),
            lasted_ms: gap.from_ms.map(|from_ms| gap.until_ms - from_ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_that_ends_a_gap_reports_it() {
        let mut contact = LeaderContact::default();
        assert_eq!(contact.outage(1, 1_000).unwrap().lasted_ms, None);
        contact.record(1, 1_000);
        assert_eq!(contact.outage(2, 3_000), None, "an ordinary election");
        assert_eq!(contact.outage(2, 61_000).unwrap().lasted_ms, Some(60_000));
        contact.record(2, 61_000);
        contact.record(2, 62_000);
        let expected = ServerOutage {
            ended_ago_ms: 2_000,
            lasted_ms: Some(60_000),
        };
        assert_eq!(contact.outage(2, 63_000), Some(expected));
        assert_eq!(
            contact.outage(3, 63_000),
            None,
            "this server was only a follower then"
        );
    }

    #[test]
    fn a_clock_that_was_set_back_hides_no_outage() {
        let contact = LeaderContact::new(Some(7_200_000));
        assert_eq!(contact.outage(2, 60_000).unwrap().lasted_ms, None);
    }

    #[test]
    fn a_gap_that_may_not_be_stored_is_part_of_the_next() {
        let mut contact = LeaderContact::default();
        contact.record(1, 1_000);
        contact.record(1, 61_000);
        assert_eq!(contact.outage(2, 68_000).unwrap().lasted_ms, Some(67_000));
        assert_eq!(contact.outage(2, 601_000).unwrap().lasted_ms, Some(600_000));
    }

    #[test]
    fn a_gap_within_an_epoch_outlives_its_leader() {
        let mut contact = LeaderContact::default();
        contact.record(1, 1_000);
        contact.record(1, 61_000);
        assert_eq!(contact.outage(2, 62_000).unwrap().lasted_ms, Some(60_000));
        (62..100).for_each(|second| contact.record(1, second * 1_000));
        assert_eq!(contact.outage(2, 100_000), None);
    }
}
