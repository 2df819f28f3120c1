//! `MonotonicClock`: the time source of one controller run. It starts at the wall-clock time and
//! advances monotonically, so that timers do not jump when the wall clock is stepped.

use std::time::Instant;

/// Maximum difference between this clock and the wall clock. A synchronised clock drifts less, so a
/// larger difference means that the wall clock was stepped. The controller run then ends, and the
/// next run recomputes all deadlines.
const MAX_SKEW_MS: u64 = 1_000;

/// A monotonic clock anchored to the wall-clock time at the start of a controller run.
#[derive(Clone, Debug)]
pub(super) struct MonotonicClock {
    started: Instant,
    /// Wall-clock time at `started`, in Unix milliseconds.
    started_ms: u64,
}

impl MonotonicClock {
    /// Starts a clock at the current wall-clock time.
    pub(super) fn start() -> Self {
        Self {
            started: monotonic_now(),
            started_ms: wall_ms(),
        }
    }

    /// Returns a clock that behaves as if the wall clock had been set back by `by_ms` since it
    /// started.
    #[cfg(test)]
    pub(super) fn ahead_of_wall_clock(by_ms: u64) -> Self {
        let clock = Self::start();
        Self {
            started_ms: clock.started_ms + by_ms,
            ..clock
        }
    }

    /// Returns the time in Unix milliseconds.
    pub(super) fn now_ms(&self) -> u64 {
        let passed = monotonic_now()
            .saturating_duration_since(self.started)
            .as_millis();
        let passed_ms = u64::try_from(passed).unwrap_or(u64::MAX);
        self.started_ms.saturating_add(passed_ms)
    }

    /// Whether the wall clock was stepped, or the host was suspended, since this clock was started.
    pub(super) fn was_stepped(&self) -> bool {
        self.now_ms().abs_diff(wall_ms()) > MAX_SKEW_MS
    }
}

/// Returns the wall-clock time, for comparison with timestamps written by other processes.
#[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
pub(super) fn wall_time() -> jiff::Timestamp {
    jiff::Timestamp::now()
}

/// Returns the wall-clock time in Unix milliseconds.
pub(super) fn wall_ms() -> u64 {
    u64::try_from(wall_time().as_millisecond()).unwrap_or(0)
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
        assert!(MonotonicClock::ahead_of_wall_clock(7_200_000).was_stepped());
    }
}
