//! The `--timeout` flag, with kubectl's semantics.

use std::str::FromStr;
use std::time::Duration;

use stoa_manifests::duration::{Span, SpanError};
use tokio::time::Instant;

/// kubectl treats a negative timeout as one week.
const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// A parsed `--timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitTimeout(Duration);

impl FromStr for WaitTimeout {
    type Err = SpanError;

    fn from_str(text: &str) -> Result<Self, SpanError> {
        // Zero needs no unit.
        let read = |text: &str| match text {
            "0" => Ok(Duration::ZERO),
            text => text.parse().map(Span::as_duration),
        };
        let Some(amount) = text.strip_prefix('-') else {
            return read(text).map(Self);
        };
        let is_zero = read(amount)?.is_zero();
        Ok(Self(if is_zero { Duration::ZERO } else { WEEK }))
    }
}

impl WaitTimeout {
    /// kubectl's default for `wait`.
    pub(crate) const KUBECTL_DEFAULT: Self = Self(Duration::from_secs(30));

    /// Effectively no limit.
    pub(crate) const YEAR: Self = Self(Duration::from_secs(365 * 86_400));

    /// Returns the deadline of a wait that starts now. Falls back to one week on overflow.
    pub(crate) fn deadline(self) -> Instant {
        let now = Instant::now();
        now.checked_add(self.0).unwrap_or_else(|| now + WEEK)
    }

    pub(crate) const fn is_zero(self) -> bool {
        self.0.is_zero()
    }

    /// Replaces zero with one week, for commands in which 0 means no limit.
    pub(crate) fn zero_as_unlimited(self) -> Self {
        if self.0.is_zero() { Self(WEEK) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_kubectl_reads_them() {
        for (text, expected) in [
            ("30s", Some(30)),
            ("1h30m", Some(5_400)),
            ("0", Some(0)),
            ("0s", Some(0)),
            ("-0s", Some(0)),
            ("-1s", Some(604_800)),
            ("-5m", Some(604_800)),
            ("-1", None),
            ("30", None),
            ("-", None),
            ("soon", None),
        ] {
            let read = text.parse::<WaitTimeout>().ok().map(|p| p.0.as_secs());
            assert_eq!(read, expected, "{text}");
        }
        let endless: WaitTimeout = "30500568904w".parse().unwrap();
        assert!(endless.deadline() > Instant::now());
        assert_eq!(
            "0s".parse::<WaitTimeout>().unwrap().zero_as_unlimited().0,
            WEEK
        );
    }
}
