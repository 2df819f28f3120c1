//! Durations in the syntax of Go's `time.ParseDuration`.

const UNITS: [(&str, f64); 8] = [
    ("ns", 1.0),
    ("us", 1e3),
    ("\u{b5}s", 1e3),
    ("\u{3bc}s", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("m", 6e10),
    ("h", 3.6e12),
];

/// Parses a Go duration such as `1h30m` into nanoseconds.
#[must_use]
pub fn parse_go_duration(text: &str) -> Option<i64> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }
    let mut total: i128 = 0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let split = rest.find(|c: char| !(c.is_ascii_digit() || c == '.'))?;
        let (number, after) = rest.split_at(split);
        let split = after.find(|c: char| c.is_ascii_digit() || c == '.');
        let (unit, after) = after.split_at(split.unwrap_or(after.len()));
        let (_, scale) = UNITS.iter().find(|(name, _)| *name == unit)?;
        total += to_nanos(number, *scale)?;
        rest = after;
    }
    i64::try_from(if negative { -total } else { total }).ok()
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "bounded by the preceding check"
)]
fn to_nanos(number: &str, scale: f64) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || number.len() > 40 {
        return None;
    }
    let whole: i128 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };
    let part: f64 = format!("0.{fraction}0").parse().ok()?;
    let whole = whole.checked_mul(scale as i128)?;
    (whole < 1 << 70).then(|| whole + (part * scale) as i128)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, nanos) in [
            ("1h30m", Some(5_400_000_000_000)),
            ("-1.5s", Some(-1_500_000_000)),
            ("300ms", Some(300_000_000)),
            ("0", Some(0)),
            (".5m", Some(30_000_000_000)),
            ("", None),
            ("1", None),
            ("1d", None),
            ("h", None),
            ("9999999999999h", None),
        ] {
            assert_eq!(parse_go_duration(text), nanos, "{text}");
        }
    }
}
