//! The wall clock and random numbers. No other file in this crate reads either directly.

use jiff::Timestamp;

/// The wall clock.
#[expect(
    clippy::disallowed_methods,
    reason = "this module is the only one that reads the clock"
)]
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// The wall clock in whole seconds since 1970.
pub(crate) fn now_s() -> u64 {
    u64::try_from(now().as_second()).unwrap_or(0)
}

/// A random number, for uids, request ids and jitter of timers.
#[expect(
    clippy::disallowed_methods,
    reason = "this module is the only source of randomness"
)]
pub(crate) fn seed() -> u128 {
    rand::random()
}

/// A small random number that distinguishes join tokens issued in the same second.
#[expect(
    clippy::disallowed_methods,
    reason = "this module is the only source of randomness"
)]
pub(crate) fn random_u32() -> u32 {
    rand::random()
}
