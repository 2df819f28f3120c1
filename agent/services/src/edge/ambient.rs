//! The clock and locks.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[expect(clippy::disallowed_methods, reason = "the edge reads the clock")]
pub(super) fn wall_clock() -> jiff::Timestamp {
    jiff::Timestamp::now()
}

/// Locks a mutex. A panic in one connection must not stop all others.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
