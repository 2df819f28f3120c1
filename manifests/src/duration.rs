//! `Span`: a human-readable duration such as `30s`, `1h30m`, `1.5h`, `500ms`, `90min` or `01:30:00`.
//!
//! Flags, fields and annotations have this one grammar.

mod arithmetic;
mod go;
mod notation;
mod point;

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[doc(hidden)]
pub use self::go::parse_go_duration;
#[doc(hidden)]
pub use self::notation::{normalize_fields, normalize_text};
#[doc(hidden)]
pub use self::point::{TimeError, parse_time};

/// A non-negative duration in whole milliseconds, written as `1h30m` or as a number of seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span(u64);

/// Units from largest to smallest, the order in which they are printed.
const UNITS: [(&str, u64); 6] = [
    ("w", 604_800_000),
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// The pattern in the schema, which applies after [`normalize_fields`]. The parser also checks the
/// order and size of the parts.
const PATTERN: &str = r"^([0-9]+([.][0-9]+)?(ms|w|d|h|m|s))+$";

impl Span {
    /// The empty span.
    pub const ZERO: Self = Self(0);

    /// The longest span, at which arithmetic saturates.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a span from milliseconds.
    #[inline]
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Creates a span from seconds, saturating on overflow.
    #[inline]
    #[must_use]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    /// Creates a span from minutes, saturating on overflow.
    #[inline]
    #[must_use]
    pub const fn from_mins(minutes: u64) -> Self {
        Self(minutes.saturating_mul(60_000))
    }

    /// Creates a span from hours, saturating on overflow.
    #[inline]
    #[must_use]
    pub const fn from_hours(hours: u64) -> Self {
        Self(hours.saturating_mul(3_600_000))
    }

    /// Returns the span in milliseconds.
    #[inline]
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0
    }

    /// Returns the span in whole seconds, rounded down.
    #[inline]
    #[must_use]
    pub const fn as_secs(self) -> u64 {
        self.0 / 1_000
    }

    /// Converts the span to a `Duration`.
    #[inline]
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

/// The error for an invalid duration string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a duration: {reason}; write for example \"30s\", \"1h30m\" or \"500ms\"")]
#[doc(hidden)]
pub struct SpanError {
    text: String,
    reason: &'static str,
}

impl FromStr for Span {
    type Err = SpanError;

    fn from_str(text: &str) -> Result<Self, SpanError> {
        let ms = notation::with_short_units(text).and_then(|text| parse(&text));
        ms.map(Self).map_err(|reason| SpanError {
            text: text.to_owned(),
            reason,
        })
    }
}

/// Accepts each unit at most once, largest first, so that a typo such as `90m1h` is reported.
fn parse(text: &str) -> Result<u64, &'static str> {
    if text.is_empty() {
        return Err("it is empty");
    }
    if text.starts_with('-') {
        return Err("it is negative");
    }
    let mut rest = text;
    let mut total = 0_u64;
    let mut units = UNITS.iter();
    while !rest.is_empty() {
        let (digits, after) = split(rest, |c| c.is_ascii_digit() || c == '.');
        let (name, after) = split(after, |c| c.is_ascii_alphabetic());
        if digits.is_empty() {
            return Err("a number is missing");
        }
        if name.is_empty() {
            return Err("a unit (w, d, h, m, s or ms) is missing");
        }
        if !UNITS.iter().any(|(unit, _)| *unit == name) {
            return Err("the units are w, d, h, m, s and ms");
        }
        let Some((_, size)) = units.find(|(unit, _)| *unit == name) else {
            return Err("units go from the largest to the smallest, each at most once");
        };
        total = total
            .checked_add(component_ms(digits, *size)?)
            .ok_or(TOO_LONG)?;
        rest = after;
    }
    Ok(total)
}

const TOO_LONG: &str = "it is too long";

/// Converts one component to milliseconds. As in Go, it may have a fraction, such as `1.5h`.
fn component_ms(digits: &str, size: u64) -> Result<u64, &'static str> {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let fraction = fraction.trim_end_matches('0');
    let decimals = fraction.len();
    if whole.is_empty() || digits.ends_with('.') || fraction.contains('.') {
        return Err("a fraction is written as in 1.5h");
    }
    if decimals > 9 {
        return Err(TOO_PRECISE);
    }
    let count: u64 = whole.parse().map_err(|_overflow| TOO_LONG)?;
    let ten = 10_u64.pow(decimals.try_into().unwrap_or(0));
    let parts = format!("0{fraction}").parse::<u64>().unwrap_or(0) * size;
    if !parts.is_multiple_of(ten) {
        return Err(TOO_PRECISE);
    }
    let whole = count.checked_mul(size).ok_or(TOO_LONG)?;
    whole.checked_add(parts / ten).ok_or(TOO_LONG)
}

const TOO_PRECISE: &str = "it is finer than a millisecond";

fn split(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return f.write_str("0s");
        }
        let mut rest = self.0;
        for (unit, size) in UNITS {
            if rest >= size {
                write!(f, "{}{unit}", rest / size)?;
                rest %= size;
            }
        }
        Ok(())
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SpanVisitor)
    }
}

struct SpanVisitor;

impl Visitor<'_> for SpanVisitor {
    type Value = Span;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration such as \"30s\" or \"1h30m\", or a whole number of seconds")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Span, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, seconds: u64) -> Result<Span, E> {
        let ms = seconds
            .checked_mul(1_000)
            .ok_or_else(|| E::custom("the duration is too long"))?;
        Ok(Span(ms))
    }

    fn visit_i64<E: de::Error>(self, seconds: i64) -> Result<Span, E> {
        let seconds = u64::try_from(seconds)
            .map_err(|_negative| E::custom("a duration may not be negative"))?;
        self.visit_u64(seconds)
    }
}

impl JsonSchema for Span {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Span".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "x-kubernetes-int-or-string": true,
            "pattern": PATTERN,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints_common_durations() {
        let table = [
            ("30s", 30_000, "30s"),
            ("1h30m", 5_400_000, "1h30m"),
            ("90m", 5_400_000, "1h30m"),
            ("500ms", 500, "500ms"),
            ("1w2d", 777_600_000, "1w2d"),
            ("0s", 0, "0s"),
            ("1s500ms", 1_500, "1s500ms"),
            ("1.5h", 5_400_000, "1h30m"),
            ("1h0m0.250s", 3_600_250, "1h250ms"),
            ("2.0s", 2_000, "2s"),
        ];
        for (text, ms, printed) in table {
            let span: Span = text.parse().unwrap();
            assert_eq!(
                (span.ms(), span.to_string().as_str()),
                (ms, printed),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_durations_report_the_reason() {
        let table = [
            ("", "it is empty"),
            ("-5s", "it is negative"),
            ("30", "a unit (w, d, h, m, s or ms) is missing"),
            ("s", "a number is missing"),
            ("1.5", "a unit (w, d, h, m, s or ms) is missing"),
            ("1.h", "a fraction is written as in 1.5h"),
            (".5h", "a fraction is written as in 1.5h"),
            ("1.2.3h", "a fraction is written as in 1.5h"),
            ("0.5ms", "it is finer than a millisecond"),
            ("0.12345678901s", "it is finer than a millisecond"),
            ("5y", "the units are w, d, h, m, s and ms"),
            (
                "1m1h",
                "units go from the largest to the smallest, each at most once",
            ),
            (
                "1m1m",
                "units go from the largest to the smallest, each at most once",
            ),
            ("99999999999999999999s", "it is too long"),
            ("9999999999999999999w", "it is too long"),
        ];
        for (text, reason) in table {
            let error = text.parse::<Span>().unwrap_err();
            assert_eq!(error.reason, reason, "{text}");
        }
    }

    #[test]
    fn takes_whole_seconds_as_a_number() {
        assert_eq!(
            serde_json::from_str::<Span>("90").unwrap(),
            Span::from_ms(90_000)
        );
        for bad in [
            "-1",
            "1.5",
            "true",
            "null",
            "18446744073709551615",
            "\"soon\"",
        ] {
            assert!(serde_json::from_str::<Span>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_round_trip() {
        for ms in [0, 1, 999, 1_000, 61_001, 604_800_000, 694_861_001, u64::MAX] {
            let span = Span::from_ms(ms);
            assert_eq!(span.to_string().parse(), Ok(span));
        }
    }
}
