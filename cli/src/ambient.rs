//! The wall clock and randomness. Commands access them only through this module.
#![expect(
    clippy::disallowed_methods,
    reason = "this module is the CLI's only source of time and randomness"
)]

use jiff::Timestamp;

/// Returns the current time.
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// Returns milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(now().as_millisecond()).unwrap_or(0)
}

/// Returns seconds since the Unix epoch.
pub(crate) fn now_s() -> u64 {
    now_ms() / 1_000
}

/// Returns 128 random bits.
pub(crate) fn random() -> u128 {
    rand::random()
}
