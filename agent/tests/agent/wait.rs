//! Bounded waits for a condition. A timeout reports why the condition did not hold.

use std::thread;
use std::time::{Duration, Instant};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Polls `check` until it succeeds. Panics with its last error on timeout.
pub(crate) fn until<T>(mut check: impl FnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match check() {
            Ok(found) => return found,
            Err(reason) => assert!(begun.elapsed() < TIMEOUT, "gave up waiting: {reason}"),
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until a condition holds.
pub(crate) fn until_true(what: &str, mut holds: impl FnMut() -> bool) {
    until(|| {
        if holds() {
            Ok(())
        } else {
            Err(what.to_owned())
        }
    });
}
