//! Whether this replica has raised the divergence alarm.

use std::sync::{Mutex, PoisonError};

use stoa_log_throttle::LogThrottle;
use tokio::time::Instant;

use crate::divergence::DigestMismatch;

/// A divergence for which no majority shows which replica is right.
#[derive(Debug, Default)]
pub(crate) struct DivergenceAlarm {
    mismatch: Mutex<Option<DigestMismatch>>,
    /// Throttles the log record, since rounds are two seconds apart.
    throttle: Mutex<LogThrottle>,
}

impl DivergenceAlarm {
    pub(crate) fn get(&self) -> Option<DigestMismatch> {
        self.mismatch
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn set(&self, difference: Option<DigestMismatch>) {
        *self.mismatch.lock().unwrap_or_else(PoisonError::into_inner) = difference;
    }

    /// Returns true if the divergence should be logged now.
    pub(crate) fn should_log(&self) -> bool {
        let now = Instant::now().into_std();
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        throttle.observe((), now).is_some()
    }

    pub(crate) fn clear(&self) {
        self.set(None);
        let now = Instant::now().into_std();
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lasted) = throttle.clear(now) {
            let lasted_s = lasted.as_secs();
            tracing::info!(lasted_s, "all replicas hold the same state again");
        }
    }
}
