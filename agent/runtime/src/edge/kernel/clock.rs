//! Clocks, and random IDs from the kernel.

use std::fs;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Returns the Unix time in microseconds.
pub fn now_us() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// Returns the milliseconds since boot (CLOCK_MONOTONIC). The agent's state machines use this value
/// as `now`.
///
/// Wall clock changes do not affect this clock, so kill deadlines fire on time. A stored deadline
/// also stays valid across agent restarts.
pub fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let unsigned = |part| u64::try_from(part).unwrap_or(0);
    unsigned(now.tv_sec) * 1_000 + unsigned(now.tv_nsec) / 1_000_000
}

/// Sleeps until the monotonic time `at_ms`, or forever if it is `None`.
pub async fn sleep_until(at_ms: Option<u64>) {
    match at_ms {
        Some(at_ms) => {
            let delay_ms = at_ms.saturating_sub(now_ms());
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        None => std::future::pending().await,
    }
}

/// Returns whether a time service keeps the wall clock right.
pub fn is_synchronised() -> io::Result<bool> {
    /// Without updates, the kernel's bound on the error grows to this value.
    const UNSYNCHRONISED_US: nix::libc::c_long = 16_000_000;
    Ok(super::raw::clock_error_max_us()? < UNSYNCHRONISED_US)
}

/// Returns a new random UUID.
pub fn uuid() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?
        .trim()
        .to_owned())
}

/// Returns the kernel's boot ID, which is unique to this boot.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?
        .trim()
        .to_owned())
}
