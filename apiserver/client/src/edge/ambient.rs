//! Random ids, backoff jitter and the system clock.

use crate::backoff::Backoff;

/// Returns a new random UUID.
#[must_use]
pub(crate) fn new_uuid() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Returns the current time in Unix seconds.
pub(super) fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Returns a random number.
#[must_use]
pub fn random_u64() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().1
}

impl Backoff {
    /// Sleeps for the next delay.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next(random_u64())).await;
    }
}
