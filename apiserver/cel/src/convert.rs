//! Parses and formats timestamps, durations and doubles in Go's formats.

use jiff::Timestamp;

/// The range of Unix seconds that CEL allows: the years 1 to 9999.
const UNIX_SECONDS_RANGE: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

/// Parses an RFC 3339 timestamp.
pub(crate) fn parse_timestamp(text: &str) -> Option<Timestamp> {
    // jiff accepts more formats than RFC 3339 allows.
    let shaped = text.len() >= 20 && matches!(text.as_bytes()[10], b'T' | b't');
    if !shaped {
        return None;
    }

    let time: Timestamp = text.parse().ok()?;
    UNIX_SECONDS_RANGE
        .contains(&time.as_second())
        .then_some(time)
}

pub(crate) fn in_range(time: Timestamp) -> Option<Timestamp> {
    UNIX_SECONDS_RANGE
        .contains(&time.as_second())
        .then_some(time)
}

pub(crate) fn timestamp_text(time: Timestamp) -> String {
    time.to_string()
}

/// Formats a duration as `string(duration)` does, such as `5400s`.
pub(crate) fn duration_text(nanos: i64) -> String {
    let seconds = nanos as f64 / 1e9;
    format!("{seconds}s")
}

/// Formats a double like Go's shortest `%g`.
pub(crate) fn double_text(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let plain = number.to_string();
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if number == 0.0 || (-4..21).contains(&exponent) {
        return plain;
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{mantissa}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        assert_eq!(duration_text(5_400_000_000_000), "5400s");
        assert_eq!(duration_text(1_500_000_000), "1.5s");
    }

    #[test]
    fn doubles_and_times() {
        assert_eq!(double_text(1.5), "1.5");
        assert_eq!(double_text(3.0), "3");
        assert_eq!(double_text(1e21), "1e+21");
        assert_eq!(double_text(1e-7), "1e-07");
        assert!(parse_timestamp("2026-01-02T03:04:05.5Z").is_some());
        assert!(parse_timestamp("2026-01-02").is_none());
    }
}
