//! A point in time, as the bounds of a report name it.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::Span;

/// The error of [`parse_time`].
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a time; write 2h (ago), 2026-12-01 (UTC) or 2026-12-01T08:00:00+01:00")]
pub struct TimeError(String);

/// Parses a duration before `now_s`, which is in Unix seconds, a date in UTC, or an RFC 3339 timestamp.
///
/// # Errors
/// The text is none of these.
pub fn parse_time(text: &str, now_s: i64) -> Result<Timestamp, TimeError> {
    parse(text, now_s).ok_or_else(|| TimeError(text.to_owned()))
}

fn parse(text: &str, now_s: i64) -> Option<Timestamp> {
    // `08:00:00` could also be a time of day.
    if !text.contains(':')
        && let Ok(ago) = text.parse::<Span>()
    {
        Timestamp::from_second(now_s.checked_sub_unsigned(ago.ms() / 1_000)?).ok()
    } else if let Ok(date) = jiff::civil::Date::strptime("%Y-%m-%d", text) {
        Some(date.to_zoned(TimeZone::UTC).ok()?.timestamp())
    } else {
        text.parse().ok()
    }
}
