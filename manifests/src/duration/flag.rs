//! The notations that only flags take: Slurm's `[DAYS-]HH:MM:SS`, and units as words.

use super::split;

/// Each unit, and its other names.
const UNIT_NAMES: [(&str, &[&str]); 5] = [
    ("w", &["week", "weeks"]),
    ("d", &["day", "days"]),
    ("h", &["hr", "hrs", "hour", "hours"]),
    ("m", &["min", "mins", "minute", "minutes"]),
    ("s", &["sec", "secs", "second", "seconds"]),
];

const AMBIGUOUS: &str =
    "it could be hours and minutes, as in 01:30:00, or minutes and seconds, as in 00:01:30";

const MALFORMED: &str = "a time with colons is written as in 01:30:00 or 2-00:00:00";

/// Rewrites a duration in the notation of fields, whose parser reports the remaining mistakes.
pub(super) fn to_field_notation(text: &str) -> Result<String, &'static str> {
    if text.contains([':', '-']) && !text.starts_with('-') {
        return from_colons(text);
    }
    let mut rewritten = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (number, after) = split(rest, |c| !c.is_ascii_alphabetic());
        let (name, after) = split(after, |c| c.is_ascii_alphabetic());
        let known = UNIT_NAMES.iter().find(|(_, names)| names.contains(&name));
        rewritten += number.trim_end();
        rewritten += known.map_or(name, |(unit, _)| *unit);
        rest = match after.trim_start() {
            // `1m s` must not become `1ms`.
            next if next.starts_with(char::is_alphabetic) => return Err("a number is missing"),
            next => next,
        };
    }
    Ok(rewritten)
}

fn from_colons(text: &str) -> Result<String, &'static str> {
    let number = |part: &str| part.parse::<u32>().or(Err(MALFORMED));
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(number(days)?), clock),
        None => (None, text),
    };
    let parts: Vec<u32> = clock.split(':').map(number).collect::<Result<_, _>>()?;
    match (days, parts.as_slice()) {
        (None, [_, _]) => Err(AMBIGUOUS),
        (Some(days), [hours, minutes @ 0..60]) => Ok(format!("{days}d{hours}h{minutes}m")),
        (_, [hours, minutes @ 0..60, seconds @ 0..60]) => {
            let days = days.unwrap_or(0);
            Ok(format!("{days}d{hours}h{minutes}m{seconds}s"))
        }
        _ => Err(MALFORMED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::Span;

    #[test]
    fn flags_take_more_notations_than_fields() {
        for (text, expected) in [
            ("01:30:00", "1h30m"),
            ("48:00:05", "2d5s"),
            ("2-00:00:00", "2d"),
            ("1-12:30", "1d12h30m"),
            ("90min", "1h30m"),
            ("1h 30m", "1h30m"),
            ("1.5 hours", "1h30m"),
        ] {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), expected);
            assert!(Span::parse_field(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_malformed_flags_are_refused() {
        assert_eq!("1:30".parse::<Span>().unwrap_err().reason, AMBIGUOUS);
        for text in "90|1 30m|1m s|1M|2-12|2027-01-05|0:60:00|1:2:3:4|::|-1:00:00| ".split('|') {
            assert!(text.parse::<Span>().is_err(), "{text}");
        }
    }
}
