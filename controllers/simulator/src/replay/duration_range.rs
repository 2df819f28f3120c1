//! `DurationRange`: a duration, or a range over which the durations of many tasks are spread
//! evenly.

use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::duration::Span;

/// A duration such as `30s`, or a range such as `1m..10m`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct DurationRange {
    least_ms: u64,
    most_ms: u64,
}

/// The fractional part of the golden ratio, scaled to 2^32. Its multiples form an evenly spread,
/// low-discrepancy sequence.
const GOLDEN_RATIO_FRACTION: u32 = 2_654_435_769;

/// The fractional part of the square root of 2, scaled to 2^32. Its multiples form a second evenly
/// spread sequence, independent of the golden ratio's.
const SQRT_2_FRACTION: u32 = 1_779_033_703;

impl TryFrom<Value> for DurationRange {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let Some((min, max)) = value.as_str().and_then(|text| text.split_once("..")) else {
            let span = codec::from_value::<Span>(&value).map_err(|error| error.to_string())?;
            return Ok(Self {
                least_ms: span.ms(),
                most_ms: span.ms(),
            });
        };
        let read = |text: &str| text.parse::<Span>().map_err(|error| error.to_string());
        let min = read(min)?;
        let max = read(max)?;
        if max < min {
            return Err(format!("{value} ends before it starts"));
        }
        Ok(Self {
            least_ms: min.ms(),
            most_ms: max.ms(),
        })
    }
}

impl DurationRange {
    /// Returns the duration of task `number`.
    pub(super) fn duration_ms(self, number: u32) -> u64 {
        self.pick(number, SQRT_2_FRACTION)
    }

    /// Returns the time between the arrivals of task `number` and the previous task.
    pub(super) fn interval_ms(self, number: u32) -> u64 {
        self.pick(number, GOLDEN_RATIO_FRACTION)
    }

    fn pick(self, number: u32, factor: u32) -> u64 {
        let part = u128::from(number.wrapping_mul(factor));
        let width = u128::from(self.most_ms - self.least_ms);
        let more = u64::try_from((width * part) >> 32).unwrap_or(0);
        self.least_ms + more
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ranges_are_spread_evenly_and_single_durations_are_constant() {
        let range: DurationRange = serde_json::from_value(json!("10s..20s")).unwrap();
        let lengths: Vec<u64> = (0..1_000).map(|n| range.duration_ms(n)).collect();
        assert!(lengths.iter().all(|ms| (10_000..20_000).contains(ms)));
        let low = lengths.iter().filter(|ms| **ms < 15_000).count();
        assert!((495..=505).contains(&low), "{low}");
        let fixed: DurationRange = serde_json::from_value(json!("90s")).unwrap();
        assert_eq!(
            (fixed.duration_ms(7), fixed.interval_ms(8)),
            (90_000, 90_000)
        );
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in ["soon", "1m..", "20s..10s", "-1s"] {
            let read = serde_json::from_value::<DurationRange>(json!(text));
            assert!(read.is_err(), "{text}");
        }
    }
}
