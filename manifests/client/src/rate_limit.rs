//! The token bucket that limits the rate of Events.

/// Allows `burst` Events at once, and then one per interval.
#[derive(Clone, Copy, Debug)]
pub struct EventRate {
    /// The size of the bucket.
    pub burst: u64,
    /// The time in which the bucket gains one token.
    pub interval_ms: u64,
}

/// A token bucket that starts full.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventTokens {
    /// How long the bucket needs to fill, as of `updated_ms`.
    refill_ms: u64,
    updated_ms: u64,
}

impl EventTokens {
    /// Takes a token, if there is one. A caller with a smaller burst leaves the rest to others.
    pub const fn take(&mut self, rate: EventRate, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.updated_ms);
        self.refill_ms = self.refill_ms.saturating_sub(elapsed_ms);
        self.updated_ms = now_ms;
        let has_token = self.refill_ms + rate.interval_ms <= rate.burst * rate.interval_ms;
        if has_token {
            self.refill_ms += rate.interval_ms;
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_refills_after_the_clock_was_set_back() {
        let rate = EventRate {
            burst: 1,
            interval_ms: 10,
        };
        let mut tokens = EventTokens::default();
        let taken = [500, 509, 510, 0, 10].map(|now_ms| tokens.take(rate, now_ms));
        assert_eq!(taken, [true, false, true, false, true]);
    }
}
