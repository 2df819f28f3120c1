//! Backoff between retries.

use std::time::Duration;

/// The delay between retries: constant or exponential.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first_ms: u64,
    next_ms: u64,
    max_ms: u64,
}

impl Backoff {
    /// Returns a backoff with a constant delay.
    #[must_use]
    pub const fn constant(ms: u64) -> Self {
        Self::exponential(ms, ms)
    }

    /// Returns a backoff that doubles from `first_ms` up to `max_ms`, with jitter so that clients
    /// do not all retry at once.
    #[must_use]
    pub const fn exponential(first_ms: u64, max_ms: u64) -> Self {
        Self {
            first_ms,
            next_ms: first_ms,
            max_ms,
        }
    }

    /// Returns the next delay. `random` is any random number, used for jitter.
    #[must_use]
    pub fn next(&mut self, random: u64) -> Duration {
        let ms = self.next_ms;
        self.next_ms = ms.saturating_mul(2).min(self.max_ms);
        let spread = if self.first_ms < self.max_ms {
            ms / 2
        } else {
            0
        };
        Duration::from_millis(ms - random % (spread + 1))
    }

    /// Resets the delay to its initial value. Call this after a success.
    pub const fn reset(&mut self) {
        self.next_ms = self.first_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_with_jitter() {
        let mut backoff = Backoff::exponential(100, 500);
        let pauses = |backoff: &mut Backoff, dice| [0; 5].map(|_| backoff.next(dice).as_millis());
        assert_eq!(pauses(&mut backoff, 0), [100, 200, 400, 500, 500]);
        backoff.reset();
        assert_eq!(backoff.next(50).as_millis(), 50, "half at least");
        assert_eq!(pauses(&mut Backoff::constant(300), 77), [300; 5]);
    }
}
