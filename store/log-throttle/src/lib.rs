//! Log throttling for persistent conditions, with exponential backoff: log immediately, then after
//! one minute, two, four and so on up to an hour, and once more when the condition clears.
//!
//! This crate never logs and never reads a clock. The caller passes `now` and writes the record.
//!
//! ```text
//! match attempt {
//!     Err(error) => if let Some(lasts) = throttle.observe((), now) {
//!         tracing::warn!(%error, lasts_s = lasts.as_secs(), "cannot ...; retrying");
//!     },
//!     Ok(_) => if let Some(lasted) = throttle.clear(now) {
//!         tracing::info!(lasted_s = lasted.as_secs(), "... has recovered");
//!     },
//! }
//! ```

use std::time::{Duration, Instant};

/// The initial interval between log records. A condition that recurs within this time counts as the
/// same one.
const INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The maximum interval, so that the last hour of a log shows every current problem.
const INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// How many rapid changes of the details are logged immediately. Further ones wait until the next
/// record is due, so that flapping does not flood the log.
const CHANGES_MAX: u32 = 5;

/// Throttles the log records about one condition. `T` holds its details, such as names. A change of
/// the details is logged immediately, unless they keep changing.
#[derive(Clone, Debug)]
pub struct LogThrottle<T = ()>(Option<ThrottledCondition<T>>);

#[derive(Clone, Debug)]
struct ThrottledCondition<T> {
    details: T,
    since: Instant,
    /// When the condition cleared, or `None` while it is active.
    cleared_at: Option<Instant>,
    /// Whether it has been logged since it started or recurred.
    is_logged: bool,
    /// The earliest time for the next record.
    next: Instant,
    /// The interval that ends at `next`.
    interval: Duration,
    /// When the last record was written.
    logged_at: Instant,
    /// How often `details` has changed with less than [`INTERVAL_MIN`] between records.
    changes: u32,
}

impl<T> Default for LogThrottle<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> LogThrottle<T> {
    /// Creates a throttle whose condition is not active.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Records that the condition has cleared. Returns its duration if the recovery should be
    /// logged, i.e. if it was active and had been logged.
    pub fn clear(&mut self, now: Instant) -> Option<Duration> {
        let condition = self
            .0
            .as_mut()
            .filter(|condition| condition.cleared_at.is_none())?;
        condition.cleared_at = Some(now);
        let lasted = now.saturating_duration_since(condition.since);
        condition.is_logged.then_some(lasted)
    }
}

impl<T: PartialEq> LogThrottle<T> {
    /// Records that the condition is active. Returns its duration so far if it should be logged
    /// now.
    pub fn observe(&mut self, details: T, now: Instant) -> Option<Duration> {
        match &mut self.0 {
            Some(condition) if !condition.is_expired(now) => {
                if condition.details != details {
                    condition.change_details(details, now);
                }
                condition.poll(now)
            }
            _ => {
                self.0 = Some(ThrottledCondition {
                    details,
                    since: now,
                    cleared_at: None,
                    is_logged: true,
                    next: now + INTERVAL_MIN,
                    interval: INTERVAL_MIN,
                    logged_at: now,
                    changes: 0,
                });
                Some(Duration::ZERO)
            }
        }
    }
}

impl<T> ThrottledCondition<T> {
    /// Returns true if the condition cleared so long ago that a recurrence counts as new.
    fn is_expired(&self, now: Instant) -> bool {
        self.cleared_at
            .is_some_and(|ended| now.saturating_duration_since(ended) >= INTERVAL_MIN)
    }

    /// Records that the details have changed.
    fn change_details(&mut self, details: T, now: Instant) {
        if now.saturating_duration_since(self.logged_at) >= INTERVAL_MIN {
            self.changes = 0;
        }
        self.changes += 1;
        if self.changes <= CHANGES_MAX {
            self.next = now;
        }
        (self.details, self.since) = (details, now);
        (self.cleared_at, self.is_logged) = (None, false);
        // Logging the change doubles this.
        self.interval = INTERVAL_MIN / 2;
    }

    fn poll(&mut self, now: Instant) -> Option<Duration> {
        if self.cleared_at.take().is_some() {
            self.since = now;
            self.is_logged = false;
            self.interval = INTERVAL_MIN;
            self.next = self.next.min(now + INTERVAL_MIN);
        }
        if now < self.next {
            return None;
        }
        self.interval = (self.interval * 2).min(INTERVAL_MAX);
        self.next = now + self.interval;
        self.logged_at = now;
        self.is_logged = true;
        Some(now.saturating_duration_since(self.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the instant from which the tests count seconds.
    #[expect(
        clippy::disallowed_methods,
        reason = "an Instant can only be made from another one"
    )]
    fn start() -> Instant {
        Instant::now()
    }

    /// Observes the condition at each of `seconds`, and returns those at which it is logged.
    fn logged(
        throttle: &mut LogThrottle,
        start: Instant,
        seconds: impl Iterator<Item = u64>,
    ) -> Vec<u64> {
        let at = |second: &u64| start + Duration::from_secs(*second);
        seconds
            .filter(|second| throttle.observe((), at(second)).is_some())
            .collect()
    }

    #[test]
    fn the_interval_doubles_up_to_an_hour() {
        let start = start();
        let mut throttle = LogThrottle::new();
        let minutes: Vec<u64> = logged(&mut throttle, start, 0..5 * 60 * 60)
            .into_iter()
            .map(|second| second / 60)
            .collect();
        assert_eq!(minutes, [0, 1, 3, 7, 15, 31, 63, 123, 183, 243]);
        let end = start + Duration::from_secs(5 * 60 * 60);
        assert_eq!(throttle.clear(end), Some(end - start));
        assert_eq!(throttle.clear(end), None, "its end is said once");
    }

    #[test]
    fn a_flapping_condition_is_logged_once_a_minute() {
        let start = start();
        let mut throttle = LogThrottle::new();
        let mut begins = Vec::new();
        let mut ends = Vec::new();
        for second in (0..180).step_by(2) {
            let at = |second| start + Duration::from_secs(second);
            if throttle.observe((), at(second)).is_some() {
                begins.push(second);
            }
            if throttle.clear(at(second + 1)).is_some() {
                ends.push(second + 1);
            }
        }
        assert_eq!(begins, [0, 60, 122]);
        assert_eq!(ends, [1, 61, 123], "only the end of what was said");
    }

    #[test]
    fn changed_details_and_late_recurrences_are_logged() {
        let start = start();
        let at = |second| start + Duration::from_secs(second);
        let mut throttle = LogThrottle::new();
        assert_eq!(throttle.observe("s2", at(0)), Some(Duration::ZERO));
        assert_eq!(throttle.observe("s2", at(5)), None);
        assert_eq!(throttle.observe("s2, s3", at(6)), Some(Duration::ZERO));
        assert_eq!(throttle.clear(at(10)), Some(Duration::from_secs(4)));
        assert_eq!(throttle.observe("s2, s3", at(70)), Some(Duration::ZERO));
    }

    #[test]
    fn constantly_changing_details_do_not_flood_the_log() {
        let start = start();
        let mut throttle = LogThrottle::new();
        let said: Vec<u64> = (0..130)
            .filter(|second| {
                let now = start + Duration::from_secs(*second);
                throttle.observe(second % 2, now).is_some()
            })
            .collect();
        assert_eq!(said, [0, 1, 2, 3, 4, 5, 65, 66, 67, 68, 69, 129]);
    }
}
