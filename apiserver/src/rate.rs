//! Limits how many requests a user may send per second: a token bucket for each user.

use std::collections::HashMap;

/// When there are more buckets, full ones are dropped.
const BUCKETS_MAX: usize = 4_096;

/// The limits for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// The sustained rate, in requests per second.
    pub per_second: u32,
    /// The burst size.
    pub burst: u32,
}

/// The buckets of users with recent requests.
#[derive(Debug)]
pub struct UserTokenBuckets {
    rate: RateLimit,
    buckets: HashMap<String, UserTokenBucket>,
}

/// Counted in thousandths of a token, so that each millisecond adds `per_second` of them.
#[derive(Clone, Copy, Debug)]
struct UserTokenBucket {
    tokens: u64,
    at_ms: u64,
}

const TOKEN: u64 = 1_000;

impl UserTokenBuckets {
    /// Starts with full buckets.
    #[must_use]
    pub fn new(rate: RateLimit) -> Self {
        Self {
            rate: RateLimit {
                per_second: rate.per_second.max(1),
                burst: rate.burst.max(1),
            },
            buckets: HashMap::new(),
        }
    }

    /// Takes a token from the user's bucket.
    ///
    /// # Errors
    /// Milliseconds until there is one.
    pub fn take(&mut self, user: &str, now_ms: u64) -> Result<(), u64> {
        let rate = self.rate;
        if let Some(bucket) = self.buckets.get_mut(user) {
            return bucket.take(rate, now_ms);
        }
        if self.buckets.len() >= BUCKETS_MAX {
            self.buckets
                .retain(|_, bucket| !bucket.is_full(rate, now_ms));
        }
        let mut bucket = UserTokenBucket {
            tokens: u64::from(rate.burst) * TOKEN,
            at_ms: now_ms,
        };
        let result = bucket.take(rate, now_ms);
        self.buckets.insert(user.to_owned(), bucket);
        result
    }
}

impl UserTokenBucket {
    fn fill(&mut self, rate: RateLimit, now_ms: u64) {
        let passed = now_ms.saturating_sub(self.at_ms);
        let gained = passed.saturating_mul(rate.per_second.into());
        self.tokens = (self.tokens.saturating_add(gained)).min(u64::from(rate.burst) * TOKEN);
        self.at_ms = now_ms.max(self.at_ms);
    }

    fn is_full(mut self, rate: RateLimit, now_ms: u64) -> bool {
        self.fill(rate, now_ms);
        self.tokens == u64::from(rate.burst) * TOKEN
    }

    fn take(&mut self, rate: RateLimit, now_ms: u64) -> Result<(), u64> {
        self.fill(rate, now_ms);
        match self.tokens.checked_sub(TOKEN) {
            Some(left) => {
                self.tokens = left;
                Ok(())
            }
            None => Err((TOKEN - self.tokens).div_ceil(rate.per_second.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_limited_independently() {
        let mut buckets = UserTokenBuckets::new(RateLimit {
            per_second: 10,
            burst: 2,
        });
        for (user, now_ms, expected) in [
            ("a", 0, Ok(())),
            ("a", 0, Ok(())),
            ("a", 0, Err(100)),
            ("b", 0, Ok(())),
            ("a", 99, Err(1)),
            ("a", 100, Ok(())),
            ("a", 100, Err(100)),
            // A clock that steps back adds no tokens.
            ("a", 50, Err(100)),
            ("a", 10_000, Ok(())),
            ("a", 10_000, Ok(())),
            ("a", 10_000, Err(100)),
        ] {
            assert_eq!(buckets.take(user, now_ms), expected, "{user} at {now_ms}");
        }
    }

    #[test]
    fn buckets_that_are_full_again_are_not_kept() {
        let mut buckets = UserTokenBuckets::new(RateLimit {
            per_second: 1_000,
            burst: 1,
        });
        for n in 0..10 * BUCKETS_MAX as u64 {
            assert_eq!(buckets.take(&n.to_string(), n), Ok(()));
            assert!(buckets.buckets.len() <= BUCKETS_MAX);
        }
    }
}
