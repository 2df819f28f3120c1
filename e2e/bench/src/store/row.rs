//! A table row that compares Stoa with etcd: both results, their ratio and the target.

use std::fmt;

use stoa_harness::measurement::{Measurement, PerfTarget};

use crate::store::StoreSystem;

/// One value for each system.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PerSystem<T> {
    /// etcd's value.
    pub etcd: T,
    /// Stoa's value.
    pub stoa: T,
}

impl<T> PerSystem<T> {
    /// Returns the value for this system.
    pub fn get_mut(&mut self, system: StoreSystem) -> &mut T {
        match system {
            StoreSystem::Etcd => &mut self.etcd,
            StoreSystem::Stoa => &mut self.stoa,
        }
    }

    /// Applies a function to both values.
    pub fn map<'a, U>(&'a self, make: impl Fn(&'a T) -> U) -> PerSystem<U> {
        PerSystem {
            etcd: make(&self.etcd),
            stoa: make(&self.stoa),
        }
    }
}

/// A row of the comparison table.
#[derive(Clone, Debug, PartialEq)]
pub struct ComparisonRow {
    /// What was measured.
    pub name: String,
    /// Unit of the values.
    pub unit: &'static str,
    /// The measured values.
    pub values: PerSystem<f64>,
    /// Target for Stoa's value divided by etcd's.
    pub target: PerfTarget,
    /// False if requests failed, which invalidates the results.
    is_valid: bool,
}

impl ComparisonRow {
    /// Creates a row with a target for the ratio.
    pub fn new(
        name: impl Into<String>,
        unit: &'static str,
        values: PerSystem<f64>,
        target: PerfTarget,
    ) -> Self {
        Self {
            name: name.into(),
            unit,
            values,
            target,
            is_valid: true,
        }
    }

    /// Creates a row that counts failed requests. It always counts as a missed target.
    pub fn failed(name: impl Into<String>, counts: PerSystem<f64>) -> Self {
        Self {
            is_valid: false,
            ..Self::new(name, "calls", counts, PerfTarget::None)
        }
    }

    /// Returns Stoa's value divided by etcd's.
    #[must_use]
    pub(crate) fn ratio(&self) -> f64 {
        self.values.stoa / self.values.etcd
    }

    /// Returns true if nothing failed and the target, if any, is met.
    #[must_use]
    pub fn meets_target(&self) -> bool {
        self.is_valid && Measurement::new("", self.ratio(), "×", self.target).meets_target()
    }

    /// Returns the table header.
    #[must_use]
    pub fn heading() -> String {
        format!(
            "{:<56} {:>10} {:>10} {:<6} {:>7}  bar",
            "", "etcd", "stoa", "", "ratio"
        )
    }
}

impl fmt::Display for ComparisonRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.target {
            PerfTarget::AtLeast(target) => format!("≥ {target:.2}"),
            PerfTarget::AtMost(target) => format!("≤ {target:.2}"),
            PerfTarget::None => String::new(),
        };
        let verdict = match (self.target, self.meets_target()) {
            (PerfTarget::None, true) => "",
            (PerfTarget::AtLeast(_) | PerfTarget::AtMost(_), true) => "met",
            (PerfTarget::AtLeast(_) | PerfTarget::AtMost(_) | PerfTarget::None, false) => "MISSED",
        };
        let PerSystem { etcd, stoa } = self.values;
        let line = format!(
            "{:<56} {etcd:>10.2} {stoa:>10.2} {:<6} {:>7.2}  {target:<7} {verdict}",
            self.name,
            self.unit,
            self.ratio()
        );
        f.write_str(line.trim_end())
    }
}

/// Returns the median (the lower one for an even count), or zero if there are no values.
#[must_use]
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn per_system(etcd: f64, stoa: f64) -> PerSystem<f64> {
        PerSystem { etcd, stoa }
    }

    #[test]
    fn the_target_is_on_the_ratio() {
        let row =
            |stoa| ComparisonRow::new("x", "/s", per_system(100.0, stoa), PerfTarget::AtLeast(2.0));
        assert!(row(200.0).meets_target());
        assert!(!row(199.0).meets_target());
        assert!(row(199.0).to_string().ends_with("MISSED"));
    }

    #[test]
    fn failed_requests_miss_the_target() {
        assert!(!ComparisonRow::failed("x", per_system(0.0, 1.0)).meets_target());
    }

    #[test]
    fn medians() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0]), 1.0);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
