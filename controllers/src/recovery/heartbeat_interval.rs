//! `HeartbeatInterval`: estimates the interval between an agent's heartbeats, which it does not report.

/// The default interval between an agent's heartbeats.
const DEFAULT_INTERVAL_MS: u64 = super::SILENT_AFTER_MS / 2;

/// The recent silences of one agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeartbeatInterval {
    /// The time of the last heartbeat, by the leader's clock.
    heard_ms: u64,
    /// That of the one before, or 0.
    previous_ms: u64,
    /// The longest age that was seen of it.
    age_ms: u64,
    /// The same for the three heartbeats before.
    earlier_ages_ms: [u64; 3],
}

impl HeartbeatInterval {
    /// Takes the age of the last heartbeat, and the leader's clock.
    pub(super) fn observe(&mut self, age_ms: u64, leading_ms: u64) {
        let heard_ms = leading_ms.saturating_sub(age_ms);
        if self.heard_ms != heard_ms {
            self.previous_ms = std::mem::replace(&mut self.heard_ms, heard_ms);
            self.earlier_ages_ms.rotate_right(1);
            self.earlier_ages_ms[0] = self.age_ms;
        }
        self.age_ms = age_ms;
    }

    /// Returns the age of the last heartbeat that shows a working link. One that follows a missed
    /// heartbeat does not: the link may have returned too briefly for the other agents to use it.
    pub(super) fn contact_age_ms(&self) -> Option<u64> {
        let gap_ms = self.heard_ms.saturating_sub(self.previous_ms);
        let is_regular = gap_ms <= self.interval_ms().max(DEFAULT_INTERVAL_MS) * 3 / 2;
        (self.previous_ms > 0).then_some(self.age_ms + if is_regular { 0 } else { gap_ms })
    }

    /// Returns the median, which neither one outage nor one early heartbeat changes.
    pub(super) fn interval_ms(&self) -> u64 {
        let mut ages_ms = self.earlier_ages_ms;
        ages_ms.sort_unstable();
        ages_ms[1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports every second on heartbeats at these intervals.
    fn interval_s(intervals_s: &[u64]) -> u64 {
        let mut interval = HeartbeatInterval::default();
        let ages_s = intervals_s.iter().flat_map(|interval_s| 0..*interval_s);
        for (now_s, age_s) in (1..).zip(ages_s.chain([0])) {
            interval.observe(age_s * 1_000, now_s * 1_000);
        }
        interval.interval_ms() / 1_000
    }

    #[test]
    fn a_heartbeat_after_a_missed_one_shows_no_working_link() {
        let mut interval = HeartbeatInterval::default();
        let ages_ms = [1_000, 5_000, 13_000, 17_000].map(|leading_ms| {
            interval.observe(100, leading_ms);
            interval.contact_age_ms()
        });
        assert_eq!(ages_ms, [None, Some(100), Some(8_100), Some(100)]);
    }

    #[test]
    fn the_interval_follows_the_usual_silence() {
        assert_eq!(interval_s(&[4, 4, 4]), 3);
        assert_eq!(interval_s(&[60]), 0);
        assert_eq!(interval_s(&[4, 4, 60]), 3);
        assert_eq!(interval_s(&[10, 10]), 9);
        assert_eq!(interval_s(&[10, 10, 1]), 9);
    }
}
