//! Records how long tasks waited to start, grouped by the pool that is charged and by task class.

use std::collections::BTreeMap;

use stoa_controllers::model::ObjectName;
use stoa_manifests::duration::Span;

use super::report::WaitStats;

/// All recorded wait times.
#[derive(Debug, Default)]
pub(super) struct WaitTimes(BTreeMap<(ObjectName, ObjectName), Vec<u64>>);

impl WaitTimes {
    /// Records the wait time of one task with this pool and class.
    pub(super) fn record(&mut self, pool: &ObjectName, class: &ObjectName, ms: u64) {
        let kind = (pool.clone(), class.clone());
        self.0.entry(kind).or_default().push(ms);
    }

    pub(super) fn all(&self) -> WaitStats {
        summarize(self.0.values())
    }

    pub(super) fn for_pool(&self, pool: &str) -> WaitStats {
        let own = self.0.iter().filter(|((of, _), _)| **of == *pool);
        summarize(own.map(|(_, waits)| waits))
    }

    pub(super) fn by_class(&self) -> BTreeMap<ObjectName, WaitStats> {
        let mut classes: BTreeMap<&ObjectName, Vec<&Vec<u64>>> = BTreeMap::new();
        for ((_, class), waits) in &self.0 {
            classes.entry(class).or_default().push(waits);
        }
        let classes = classes.into_iter();
        classes
            .map(|(class, waits)| (class.clone(), summarize(waits.into_iter())))
            .collect()
    }
}

fn summarize<'a>(waits: impl Iterator<Item = &'a Vec<u64>>) -> WaitStats {
    let mut all: Vec<u64> = waits.flatten().copied().collect();
    all.sort_unstable();
    // Nearest-rank percentile.
    let percentile = |percent: usize| {
        let rank = (all.len() * percent).div_ceil(100).saturating_sub(1);
        Span::from_ms(all.get(rank).copied().unwrap_or(0))
    };
    WaitStats {
        count: all.len(),
        p50: percentile(50),
        p90: percentile(90),
        p99: percentile(99),
        longest: percentile(100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_recorded_wait_times() {
        let mut waits = WaitTimes::default();
        for second in 1..=100 {
            let pool = if second > 50 { "late" } else { "early" };
            waits.record(&pool.into(), &"c".into(), second * 1_000);
        }
        let all = waits.all();
        let reported = [all.p50, all.p90, all.p99, all.longest].map(Span::ms);
        assert_eq!(
            (all.count, reported),
            (100, [50_000, 90_000, 99_000, 100_000])
        );
        assert_eq!(waits.for_pool("late").p50.ms(), 75_000);
        assert_eq!(waits.for_pool("none"), WaitStats::default());
        assert_eq!(waits.by_class().len(), 1);
    }
}
