//! `ClockRecord`: the time that a server's clock has certainly reached. A server issues no credential
//! while its clock is behind that.
//!
//! A step back is either a mistake, or the correction of a mistaken step forward. So a step forward
//! counts only once it has lasted, or once another one follows it. Until then the clock may return.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use stoa_client::clock::format_time;
use stoa_objects::status::StatusError;

/// The file in the data directory that holds the record.
pub(crate) const FILE_NAME: &str = "clock.json";

/// The start of 2026, which has come whatever a clock says. An earlier time means that the clock is
/// not set: a host without an RTC battery boots in about 1970.
pub(crate) const CLOCK_MIN_S: u64 = 1_767_225_600;

/// A smaller step does no harm to a credential. It covers local time that was mistaken for UTC.
const TOLERANCE_S: u64 = 24 * 60 * 60;

/// How long a server must run after a step forward before the new time counts as right.
const CONFIRMED_AFTER_S: u64 = 7 * 24 * 60 * 60;

/// What a server remembers of its wall clock. All times are Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClockRecord {
    /// The time that has certainly come.
    confirmed_s: u64,
    /// The last reading that was not behind.
    latest_s: u64,
    /// How long the server has run since the last step forward.
    unconfirmed_for_s: u64,
}

/// The clock is behind a time that it has reached before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this server's clock says {}, but it has run until {}, so it issues no certificate or token",
    format_time(.now_s.cast_signed()),
    format_time(.confirmed_s.cast_signed())
)]
pub(crate) struct ClockBehind {
    now_s: u64,
    confirmed_s: u64,
}

impl ClockBehind {
    pub(crate) const ADVICE: &str = "set its clock, as with `timedatectl set-ntp true`; if the \
        clock is right, delete clock.json in its data directory and restart it";
}

impl From<ClockBehind> for StatusError {
    fn from(behind: ClockBehind) -> Self {
        Self::unavailable(format!("{behind}; {}", ClockBehind::ADVICE))
    }
}

impl ClockRecord {
    /// Starts the record of a server that has none. Its clock may be ahead already, so the first
    /// reading counts as a step forward.
    pub(crate) fn new(now_s: u64) -> Self {
        Self {
            confirmed_s: now_s.min(CLOCK_MIN_S),
            latest_s: now_s,
            unconfirmed_for_s: 0,
        }
    }

    /// Notes a reading of the clock. The server has run for `elapsed_s` since the last one.
    pub(crate) fn observe(&mut self, now_s: u64, elapsed_s: u64) {
        if self.check(now_s).is_err() {
            return;
        }
        if now_s > self.latest_s.saturating_add(TOLERANCE_S) {
            self.confirmed_s = self.confirmed_s.max(self.latest_s);
            self.unconfirmed_for_s = 0;
        }
        self.latest_s = now_s;
        self.unconfirmed_for_s = self.unconfirmed_for_s.saturating_add(elapsed_s);

        let is_continuous = now_s <= self.confirmed_s.saturating_add(TOLERANCE_S);
        if is_continuous || self.unconfirmed_for_s >= CONFIRMED_AFTER_S {
            self.confirmed_s = self.confirmed_s.max(now_s);
            self.unconfirmed_for_s = 0;
        }
    }

    /// Whether it differs enough from the record on disk to be written.
    pub(crate) const fn is_worth_saving(&self, saved: &Self) -> bool {
        const HOUR_S: u64 = 60 * 60;
        self.latest_s.abs_diff(saved.latest_s) >= HOUR_S
    }

    /// # Errors
    /// The clock is behind.
    pub(crate) const fn check(&self, now_s: u64) -> Result<(), ClockBehind> {
        if now_s.saturating_add(TOLERANCE_S) >= self.confirmed_s {
            return Ok(());
        }
        Err(ClockBehind {
            now_s,
            confirmed_s: self.confirmed_s,
        })
    }
}

/// A server's [`ClockRecord`]. Clones share it. By default, no time is behind it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedClockRecord(Arc<Mutex<ClockRecord>>);

impl SharedClockRecord {
    pub(crate) fn lock(&self) -> MutexGuard<'_, ClockRecord> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `now_s` as the issue time of a credential.
    ///
    /// # Errors
    /// The credential might end before one that it replaces, or before it is used.
    pub(crate) fn issue_time(&self, now_s: u64) -> Result<u64, ClockBehind> {
        self.lock().check(now_s).map(|()| now_s)
    }

    /// Returns the time that has come even if the clock's last step forward was a mistake.
    pub(crate) fn certain_time(&self, now_s: u64) -> u64 {
        self.lock().confirmed_s.min(now_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 24 * 60 * 60;

    #[test]
    fn only_the_last_step_forward_can_be_undone() {
        // Each reading is a day, and how many days the server has run since the one before.
        type Readings = &'static [(u64, u64)];
        let table: [(&str, Readings, u64, bool); 8] = [
            ("a boot years behind", &[], 7_000, true),
            ("local time for UTC", &[], 9_999, false),
            ("a corrected boot behind", &[(7_000, 0)], 10_000, false),
            ("a corrected boot ahead", &[(13_000, 0)], 10_000, false),
            ("behind after a boot ahead", &[(13_000, 0)], 9_000, true),
            (
                "two boots ahead",
                &[(13_000, 0), (13_001, 0)],
                10_001,
                false,
            ),
            ("two long pauses", &[(10_200, 0), (10_400, 0)], 10_100, true),
            (
                "a step that lasted",
                &[(13_000, 0), (13_001, 7)],
                10_008,
                true,
            ),
        ];
        for (name, readings, day, is_behind) in table {
            let mut record = ClockRecord::new(10_000 * DAY_S);
            for (day, days) in readings {
                record.observe(day * DAY_S, days * DAY_S);
            }
            assert_eq!(record.check(day * DAY_S).is_err(), is_behind, "{name}");
        }
    }

    #[test]
    fn a_first_start_ahead_can_be_undone_until_it_has_lasted() {
        let right_s = CLOCK_MIN_S + 400 * DAY_S;
        let ahead_s = right_s + 3_000 * DAY_S;
        for (days, is_behind) in [(6, false), (7, true)] {
            let mut record = ClockRecord::new(ahead_s);
            assert!(record.check(0).is_err(), "a clock that is not set");
            for day in 1..=days {
                record.observe(ahead_s + day * DAY_S, DAY_S);
            }
            assert_eq!(record.check(right_s).is_err(), is_behind, "{days} days");
        }
    }

    #[test]
    fn a_clock_that_runs_is_followed() {
        let mut record = ClockRecord::new(0);
        for hour in 1..=240 {
            record.observe(hour * 3_600, 3_600);
        }
        assert_eq!(record, ClockRecord::new(10 * DAY_S));
    }
}
