//! The clock and locks.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Locks a mutex. A panic in one connection must not stop all others.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
