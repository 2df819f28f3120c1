//! The long notations of a duration: Slurm's `[DAYS-]HH:MM:SS`, and units as words.
//!
//! Objects are stored without them, so that a program that reads an object needs to know only numbers
//! with short units.

use serde_json::Value;

use super::{PATTERN, Span, parse, split};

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

/// Applies [`normalize_text`] to each duration that the schema of one of Stoa's kinds describes.
pub fn normalize_fields(schema: &Value, value: &mut Value) {
    match value {
        Value::String(text) if schema["pattern"] == PATTERN => normalize_text(text),
        Value::Object(fields) => {
            for (name, field) in fields {
                let own = schema["properties"].get(name);
                if let Some(own) = own.or_else(|| schema.get("additionalProperties")) {
                    normalize_fields(own, field);
                }
            }
        }
        Value::Array(items) => {
            for item in items {
                normalize_fields(&schema["items"], item);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Replaces a duration in a long notation with its canonical form. Any other text stays as written.
pub fn normalize_text(text: &mut String) {
    if parse(text).is_err()
        && let Ok(span) = text.parse::<Span>()
    {
        *text = span.to_string();
    }
}

/// Rewrites a duration as numbers with short units, whose parser reports the remaining mistakes.
pub(super) fn with_short_units(text: &str) -> Result<String, &'static str> {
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
    use serde_json::json;

    use super::*;

    #[test]
    fn long_notations_are_read_in_flags_and_fields() {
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
            let field: Span = serde_json::from_value(json!(text)).unwrap();
            assert_eq!(field.to_string(), expected);
        }
    }

    #[test]
    fn only_durations_in_a_long_notation_are_normalized() {
        let list = json!({"items": {"pattern": PATTERN}});
        let schema = json!({"properties": {"limits": list, "name": {"type": "string"}}});
        let mut object = json!({"limits": ["90min", "90m", "soon", 90], "name": "90min"});
        normalize_fields(&schema, &mut object);
        let expected = json!({"limits": ["1h30m", "90m", "soon", 90], "name": "90min"});
        assert_eq!(object, expected);
    }

    #[test]
    fn ambiguous_and_malformed_durations_are_refused() {
        assert_eq!("1:30".parse::<Span>().unwrap_err().reason, AMBIGUOUS);
        for text in "90|1 30m|1m s|1M|2-12|2027-01-05|0:60:00|1:2:3:4|::|-1:00:00| ".split('|') {
            assert!(text.parse::<Span>().is_err(), "{text}");
        }
    }
}
