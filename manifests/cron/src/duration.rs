//! Durations in the syntax of Go's `time.ParseDuration`, which `@every` uses.

const SECOND_NS: u128 = 1_000_000_000;

/// Returns the period of `@every` in whole seconds. As in Kubernetes, it is at least 1.
pub(crate) fn period_s(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let nanoseconds = i64::try_from(parse_ns(unsigned)?).ok()?;
    if text.starts_with('-') {
        Some(1)
    } else {
        Some((nanoseconds / 1_000_000_000).max(1))
    }
}

fn parse_ns(mut rest: &str) -> Option<u128> {
    if matches!(rest, "" | "0") {
        return rest.parse().ok();
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_u128;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        total = total.checked_add(scale(number, unit_ns(unit)?)?)?;
        rest = after;
    }
    Some(total)
}

fn unit_ns(unit: &str) -> Option<u128> {
    match unit {
        "ns" => Some(1),
        "us" | "\u{b5}s" | "\u{3bc}s" => Some(1_000),
        "ms" => Some(1_000_000),
        "s" => Some(SECOND_NS),
        "m" => Some(60 * SECOND_NS),
        "h" => Some(3_600 * SECOND_NS),
        _ => None,
    }
}

/// Multiplies a decimal number by its unit.
fn scale(number: &str, unit_ns: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let whole: u128 = format!("0{whole}").parse().ok()?;
    let digits = fraction.bytes().rev().map(|digit| u128::from(digit - b'0'));
    let part = digits.fold(0, |part, digit| (part + digit * unit_ns) / 10);
    whole.checked_mul(unit_ns)?.checked_add(part)
}
