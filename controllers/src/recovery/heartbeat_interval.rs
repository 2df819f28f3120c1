//! `HeartbeatInterval`: estimates the interval between an agent's heartbeats, which it does not report.

use stoa_manifests::duration::Span;

/// The default interval between an agent's heartbeats.
const DEFAULT_INTERVAL: Span = Span::from_ms(super::SILENT_AFTER.ms() / 2);

/// The recent silences of one agent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeartbeatInterval {
    /// How long the server had been the leader at the last heartbeat.
    latest: Span,
    /// The same for the heartbeat before, or zero.
    previous: Span,
    /// The longest age that was seen of it.
    age: Span,
    /// The same for the three heartbeats before.
    earlier_ages: [Span; 3],
}

impl HeartbeatInterval {
    /// Takes the age of the last heartbeat, and the leader's clock.
    pub(super) fn observe(&mut self, age: Span, leading_for: Span) {
        let latest = leading_for.saturating_sub(age);
        if self.latest != latest {
            self.previous = std::mem::replace(&mut self.latest, latest);
            self.earlier_ages.rotate_right(1);
            self.earlier_ages[0] = self.age;
        }
        self.age = age;
    }

    /// Returns the age of the last heartbeat that shows a working link. One that follows a missed
    /// heartbeat does not: the link may have returned too briefly for the other agents to use it.
    pub(super) fn contact_age(&self) -> Option<Span> {
        let gap = self.latest.saturating_sub(self.previous);
        let is_regular = gap <= self.interval().max(DEFAULT_INTERVAL) * 3 / 2;
        (self.previous > Span::ZERO).then_some(self.age + if is_regular { Span::ZERO } else { gap })
    }

    /// Returns the median, which neither one outage nor one early heartbeat changes.
    pub(super) fn interval(&self) -> Span {
        let mut ages = self.earlier_ages;
        ages.sort_unstable();
        ages[1]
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
            interval.observe(Span::from_ms(age_s * 1_000), Span::from_ms(now_s * 1_000));
        }
        interval.interval().as_secs()
    }

    #[test]
    fn a_heartbeat_after_a_missed_one_shows_no_working_link() {
        let mut interval = HeartbeatInterval::default();
        let ages = [1_000, 5_000, 13_000, 17_000].map(|leading_ms| {
            interval.observe(Span::from_ms(100), Span::from_ms(leading_ms));
            interval.contact_age()
        });
        assert_eq!(
            ages.map(|age| age.map(Span::ms)),
            [None, Some(100), Some(8_100), Some(100)]
        );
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
