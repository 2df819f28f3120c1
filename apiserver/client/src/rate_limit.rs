//! The token bucket that limits Events, API requests and the requests to an Ingress.
//!
//! `now` is the time since any instant, which must be the same in all calls on one bucket.

use std::collections::BTreeMap;
use std::time::Duration;

/// Allows `burst` tokens at once, and then one per interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenRate {
    /// The size of the bucket.
    pub burst: u32,
    /// The time in which the bucket gains one token.
    pub interval: Duration,
}

/// A token bucket that starts full.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    /// How long the bucket needs to fill, as of `updated`.
    refill: Duration,
    updated: Duration,
}

/// For each key with recent requests, one bucket for each of `RATES` rates.
#[derive(Debug)]
pub struct KeyedTokenBuckets<K, const RATES: usize> {
    /// The keys beyond `keys_max` share the entry `None`.
    buckets: BTreeMap<Option<K>, [TokenBucket; RATES]>,
    keys_max: usize,
    takes_until_cleanup: usize,
}

impl TokenRate {
    /// Returns the rate of this many tokens per second. A zero counts as one.
    #[must_use]
    pub fn per_second(tokens: u32, burst: u32) -> Self {
        Self {
            burst: burst.max(1),
            interval: Duration::from_secs(1) / tokens.max(1),
        }
    }
}

impl TokenBucket {
    /// Takes a token. A caller with a smaller burst leaves the rest to others. A clock that steps
    /// back adds no tokens, and the bucket fills from the new time on.
    ///
    /// # Errors
    /// The time until there is a token.
    pub fn take(&mut self, rate: TokenRate, now: Duration) -> Result<(), Duration> {
        self.refill = self.refill_at(now);
        self.updated = now;
        let refill = self.refill + rate.interval;
        let refill_max = rate.interval.saturating_mul(rate.burst);
        if refill > refill_max {
            return Err(refill - refill_max);
        }
        self.refill = refill;
        Ok(())
    }

    fn refill_at(self, now: Duration) -> Duration {
        self.refill.saturating_sub(now.saturating_sub(self.updated))
    }
}

impl<K: Ord, const RATES: usize> KeyedTokenBuckets<K, RATES> {
    /// Remembers at most `keys_max` keys. Further ones share one limit.
    #[must_use]
    pub const fn new(keys_max: usize) -> Self {
        Self {
            buckets: BTreeMap::new(),
            keys_max,
            takes_until_cleanup: 0,
        }
    }

    /// Takes a token at each of the rates, or at none. A rate of `None` sets no limit.
    ///
    /// # Errors
    /// The time until the first empty bucket of the key has a token.
    pub fn take(
        &mut self,
        key: K,
        rates: [Option<TokenRate>; RATES],
        now: Duration,
    ) -> Result<(), Duration> {
        self.drop_full_buckets(now);
        let has_space = self.buckets.len() < self.keys_max;
        let own = Some(key);
        let is_tracked = has_space || self.buckets.contains_key(&own);
        let entry = self.buckets.entry(if is_tracked { own } else { None });
        let stored = entry.or_insert([TokenBucket::default(); RATES]);
        let mut next = *stored;
        for (bucket, rate) in next.iter_mut().zip(rates) {
            if let Some(rate) = rate {
                bucket.take(rate, now)?;
            }
        }
        *stored = next;
        Ok(())
    }

    /// Scans only after as many calls as the last scan left keys, so a call has a constant cost on
    /// average.
    fn drop_full_buckets(&mut self, now: Duration) {
        if self.takes_until_cleanup > 0 {
            self.takes_until_cleanup -= 1;
            return;
        }
        self.buckets
            .retain(|_, buckets| buckets.iter().any(|it| !it.refill_at(now).is_zero()));
        self.takes_until_cleanup = self.buckets.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn the_bucket_refills_after_the_clock_was_set_back() {
        let rate = TokenRate::per_second(100, 1);
        let mut bucket = TokenBucket::default();
        let taken = [500, 509, 510, 0, 10].map(|now_ms| bucket.take(rate, ms(now_ms)).is_ok());
        assert_eq!(taken, [true, false, true, false, true]);
    }

    #[test]
    fn keys_are_limited_independently() {
        let rates = [Some(TokenRate::per_second(10, 2))];
        let mut buckets = KeyedTokenBuckets::new(2);
        for (key, now_ms, expected) in [
            ("a", 0, Ok(())),
            ("a", 0, Ok(())),
            ("a", 0, Err(100)),
            ("b", 0, Ok(())),
            // The keys beyond the first two share one bucket.
            ("c", 0, Ok(())),
            ("d", 0, Ok(())),
            ("e", 0, Err(100)),
            ("a", 99, Err(1)),
            ("a", 100, Ok(())),
            ("a", 100, Err(100)),
            // A clock that steps back adds no tokens.
            ("a", 50, Err(100)),
            ("a", 10_000, Ok(())),
            ("a", 10_000, Ok(())),
            ("a", 10_000, Err(100)),
        ] {
            let taken = buckets.take(key, rates, ms(now_ms));
            assert_eq!(taken, expected.map_err(ms), "{key} at {now_ms}");
        }
        assert_eq!(buckets.buckets.len(), 1);
    }

    #[test]
    fn buckets_that_are_full_again_are_not_kept() {
        let rates = [Some(TokenRate::per_second(100_000, 1))];
        let mut buckets = KeyedTokenBuckets::new(usize::MAX);
        for n in 0..40_000_u64 {
            let now = Duration::from_micros(10 * n);
            assert_eq!(buckets.take(n, rates, now), Ok(()));
            assert_eq!(buckets.take(n, rates, now), Err(Duration::from_micros(10)));
            assert!(buckets.buckets.len() <= 2);
        }
    }
}
