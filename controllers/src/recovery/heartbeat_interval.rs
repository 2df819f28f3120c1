//! `HeartbeatInterval`: estimates the interval between an agent's heartbeats, which it does not report.

/// The recent silences of one agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeartbeatInterval {
    /// The time of the last heartbeat, by the leader's clock.
    heard_ms: u64,
    /// The longest age that was seen of it.
    age_ms: u64,
    /// The same for the three heartbeats before.
    earlier_ages_ms: [u64; 3],
}

impl HeartbeatInterval {
    /// Takes the age of the last heartbeat, and the leader's clock.
    pub(super) fn observe(&mut self, age_ms: u64, leading_ms: u64) {
        let heard_ms = leading_ms.saturating_sub(age_ms);
        if std::mem::replace(&mut self.heard_ms, heard_ms) != heard_ms {
            self.earlier_ages_ms.rotate_right(1);
            self.earlier_ages_ms[0] = self.age_ms;
        }
        self.age_ms = age_ms;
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
    fn the_interval_follows_the_usual_silence() {
        assert_eq!(interval_s(&[4, 4, 4]), 3);
        assert_eq!(interval_s(&[60]), 0);
        assert_eq!(interval_s(&[4, 4, 60]), 3);
        assert_eq!(interval_s(&[10, 10]), 9);
        assert_eq!(interval_s(&[10, 10, 1]), 9);
    }
}
