//! One of the five fields of a schedule: a list of values, ranges and steps.

use crate::error::ScheduleError;

/// The values that a field may name.
#[derive(Debug)]
pub(crate) struct FieldBounds {
    name: &'static str,
    min: u64,
    max: u64,
    /// The names of the values, from `min` on.
    names: &'static [&'static str],
}

pub(crate) const MINUTE: FieldBounds = bounds("minute", 0, 59, &[]);
pub(crate) const HOUR: FieldBounds = bounds("hour", 0, 23, &[]);
pub(crate) const DAY: FieldBounds = bounds("day of month", 1, 31, &[]);
pub(crate) const MONTH: FieldBounds = bounds("month", 1, 12, &MONTHS);
pub(crate) const WEEKDAY: FieldBounds = bounds("day of week", 0, 6, &WEEKDAYS);

const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

const fn bounds(
    name: &'static str,
    min: u64,
    max: u64,
    names: &'static [&'static str],
) -> FieldBounds {
    FieldBounds {
        name,
        min,
        max,
        names,
    }
}

/// The values that a field matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FieldValues {
    bits: u64,
    /// True if the field has `*` or `?` without a step.
    pub(crate) is_wildcard: bool,
}

impl FieldValues {
    pub(crate) fn contains(self, value: i8) -> bool {
        (self.bits >> value) & 1 == 1
    }
}

impl FieldBounds {
    pub(crate) fn parse(&self, text: &str) -> Result<FieldValues, ScheduleError> {
        let mut values = FieldValues::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let range = self.range(part).map_err(|problem| ScheduleError::Field {
                field: self.name,
                problem,
            })?;
            values.bits |= range.bits;
            values.is_wildcard |= range.is_wildcard;
        }
        Ok(values)
    }

    /// Parses `*`, `N` or `N-M`, with an optional `/STEP`. `N/STEP` runs to the maximum.
    fn range(&self, text: &str) -> Result<FieldValues, String> {
        let (range, step) = match text.split_once('/') {
            Some((_, step)) if step.contains('/') => {
                return Err(format!("too many slashes: {text}"));
            }
            Some((range, step)) => (range, Some(number(step)?)),
            None => (text, None),
        };
        let ends: Vec<&str> = range.split('-').collect();
        let is_wildcard = matches!(ends[..], ["*" | "?", ..]);
        let (start, end) = match ends[..] {
            _ if is_wildcard => (self.min, self.max),
            [start] if step.is_some() => (self.value(start)?, self.max),
            [only] => (self.value(only)?, self.value(only)?),
            [start, end] => (self.value(start)?, self.value(end)?),
            _ => return Err(format!("too many hyphens: {text}")),
        };
        let step = step.unwrap_or(1);
        let min = self.min;
        let max = self.max;
        let problem = if start < min {
            format!("beginning of range ({start}) below minimum ({min})")
        } else if end > max {
            format!("end of range ({end}) above maximum ({max})")
        } else if start > end {
            format!("beginning of range ({start}) beyond end of range ({end})")
        } else if step == 0 {
            "step of range should be a positive number".to_owned()
        } else {
            let values = (start..=end).filter(|value| (value - start).is_multiple_of(step));
            return Ok(FieldValues {
                bits: values.fold(0, |bits, value| bits | (1 << value)),
                is_wildcard: is_wildcard && step == 1,
            });
        };
        Err(format!("{problem}: {text}"))
    }

    fn value(&self, text: &str) -> Result<u64, String> {
        let mut names = self.names.iter().zip(self.min..);
        let named = names.find(|(name, _)| name.eq_ignore_ascii_case(text));
        named.map_or_else(|| number(text), |(_, value)| Ok(value))
    }
}

fn number(text: &str) -> Result<u64, String> {
    match text.parse::<i64>() {
        Ok(number) if number >= 0 => Ok(number.unsigned_abs()),
        Ok(number) => Err(format!("negative number ({number}) not allowed: {text}")),
        Err(error) => Err(format!("failed to parse int from {text}: {error}")),
    }
}
