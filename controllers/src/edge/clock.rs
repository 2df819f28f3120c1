//! `MonotonicClock`: the time source of one controller run. It starts at the wall-clock time and
//! advances monotonically, so that timers do not jump when the wall clock is stepped.

use std::time::Instant;

use stoa_manifests::duration::Span;

use crate::time::UnixMillis;

/// Maximum difference between this clock and the wall clock. A synchronised clock drifts less, so a
/// larger difference means that the wall clock was stepped. The controller run then ends, and the
/// next run recomputes all deadlines.
const MAX_SKEW: Span = Span::from_secs(1);

/// A monotonic clock anchored to the wall-clock time at the start of a controller run.
#[derive(Clone, Debug)]
pub(super) struct MonotonicClock {
    started: Instant,
    /// Wall-clock time at `started`.
    started_at: UnixMillis,
}

impl MonotonicClock {
    /// Starts a clock at the current wall-clock time.
    pub(super) fn start() -> Self {
        Self {
            started: monotonic_now(),
            started_at: wall_now(),
        }
    }

    /// Returns a clock that behaves as if the wall clock had been set back by `by` since it
    /// started.
    #[cfg(test)]
    pub(super) fn ahead_of_wall_clock(by: Span) -> Self {
        let clock = Self::start();
        Self {
            started_at: clock.started_at + by,
            ..clock
        }
    }

    /// Returns the time.
    pub(super) fn now(&self) -> UnixMillis {
        let passed = monotonic_now()
            .saturating_duration_since(self.started)
            .as_millis();
        let passed = Span::from_ms(u64::try_from(passed).unwrap_or(u64::MAX));
        self.started_at.saturating_add(passed)
    }

    /// Whether the wall clock was stepped, or the host was suspended, since this clock was started.
    pub(super) fn was_stepped(&self) -> bool {
        self.now().abs_diff(wall_now()) > MAX_SKEW
    }
}

/// Returns the wall-clock time, for comparison with timestamps written by other processes.
#[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
pub(super) fn wall_time() -> jiff::Timestamp {
    jiff::Timestamp::now()
}

/// Returns the wall-clock time.
pub(super) fn wall_now() -> UnixMillis {
    UnixMillis::from_timestamp(wall_time())
}

#[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
fn monotonic_now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_stepped_wall_clock() {
        assert!(!MonotonicClock::start().was_stepped());
        assert!(MonotonicClock::ahead_of_wall_clock(Span::from_ms(7_200_000)).was_stepped());
    }
}
