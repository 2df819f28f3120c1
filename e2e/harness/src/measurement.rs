//! A benchmark result and its performance target.

use std::fmt;
use std::time::Duration;

/// The performance target of a measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PerfTarget {
    /// Met at or above this value.
    AtLeast(f64),
    /// Met at or below this value.
    AtMost(f64),
    /// No target; informational only.
    None,
}

/// One benchmark result.
#[derive(Clone, Debug, PartialEq)]
pub struct Measurement {
    /// What was measured.
    pub name: String,
    /// The measured value.
    pub value: f64,
    /// Unit of the value.
    pub unit: &'static str,
    /// The performance target.
    pub target: PerfTarget,
}

impl Measurement {
    /// Creates a measurement.
    pub fn new(
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
        target: PerfTarget,
    ) -> Self {
        Self {
            name: name.into(),
            value,
            unit,
            target,
        }
    }

    /// Returns true if the target is met or there is none.
    #[must_use]
    pub fn meets_target(&self) -> bool {
        match self.target {
            PerfTarget::AtLeast(target) => self.value >= target,
            PerfTarget::AtMost(target) => self.value <= target,
            PerfTarget::None => true,
        }
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.target {
            PerfTarget::AtLeast(target) => format!("≥ {target}"),
            PerfTarget::AtMost(target) => format!("≤ {target}"),
            PerfTarget::None => String::new(),
        };
        let verdict = match self.target {
            PerfTarget::None => "",
            PerfTarget::AtLeast(_) | PerfTarget::AtMost(_) if self.meets_target() => "met",
            PerfTarget::AtLeast(_) | PerfTarget::AtMost(_) => "MISSED",
        };
        write!(
            f,
            "{:<52} {:>10.1} {:<8} {target:<8} {verdict}",
            self.name, self.value, self.unit
        )
    }
}

/// Returns the nearest-rank percentile, or zero if there are no samples.
#[must_use]
pub fn percentile(samples: &[Duration], percent: usize) -> Duration {
    let mut sorted = samples.to_vec();
    sorted.sort();
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted
        .get(rank.saturating_sub(1))
        .copied()
        .unwrap_or_default()
}

/// Converts a duration to fractional milliseconds.
#[must_use]
pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

/// Converts a count to `f64`. Counts here are far below 2^52.
#[must_use]
pub fn to_f64(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::MAX, f64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_uses_nearest_rank() {
        let samples: Vec<_> = (1..=200).rev().map(Duration::from_millis).collect();
        assert_eq!(percentile(&samples, 50), Duration::from_millis(100));
        assert_eq!(percentile(&samples, 99), Duration::from_millis(198));
        assert_eq!(percentile(&samples[..1], 99), Duration::from_millis(200));
        assert_eq!(percentile(&[], 50), Duration::ZERO);
    }

    #[test]
    fn lower_and_upper_targets_are_checked() {
        assert!(Measurement::new("x", 1000.0, "/s", PerfTarget::AtLeast(1000.0)).meets_target());
        assert!(!Measurement::new("x", 51.0, "ms", PerfTarget::AtMost(50.0)).meets_target());
        assert!(
            Measurement::new("x", 51.0, "ms", PerfTarget::AtMost(50.0))
                .to_string()
                .contains("MISSED")
        );
    }
}
