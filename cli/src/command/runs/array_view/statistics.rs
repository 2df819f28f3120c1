//! The subresource `statistics`: failures by reason and by host, and the distributions of times and
//! memory. Each index that has finished or failed counts once, with its last run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use super::{ArrayView, IndexState, failure_reason, host_of, last_rows};
use crate::exit::CliResult;

const GROUPS_MAX: usize = 10;

const BINS_MAX: u64 = 24;

/// If the largest value is this many times the median, bins of one width would put most values into the
/// first. Their widths then grow by a constant factor.
const LOGARITHMIC_RATIO: u64 = 20;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::command) struct ArrayStatistics {
    reasons: FailureGroups,
    hosts: FailureGroups,
    run_milliseconds: Option<Distribution>,
    peak_memory_bytes: Option<Distribution>,
    has_deleted_rows: bool,
}

/// The groups with the most failures.
#[derive(Debug, Serialize)]
struct FailureGroups {
    groups: Vec<FailureGroup>,
    /// The number of further groups.
    omitted: usize,
}

#[derive(Debug, Serialize)]
struct FailureGroup {
    name: String,
    failed: usize,
    finished: usize,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Distribution {
    min: u64,
    median: u64,
    p95: u64,
    max: u64,
    is_logarithmic: bool,
    bins: Vec<Bin>,
}

/// The values from `min` to `max`, inclusive.
#[derive(Debug, Serialize)]
struct Bin {
    min: u64,
    max: u64,
    count: usize,
}

impl ArrayView<'_> {
    pub(in crate::command) async fn statistics(&self) -> CliResult<ArrayStatistics> {
        let failed = self.in_state(IndexState::Failed);
        let ended = failed.union(&self.in_state(IndexState::Finished));
        let runs = self.runs(None).await?;

        let mut reasons: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        let mut hosts: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        let mut times = Vec::new();
        let mut memory = Vec::new();
        for row in last_rows(&runs) {
            let Some(index) = row.index.filter(|index| ended.contains(*index)) else {
                continue;
            };
            let (failed_on_host, finished_on_host) = hosts.entry(host_of(&row)).or_default();
            if failed.contains(index) {
                *failed_on_host += 1;
                reasons.entry(failure_reason(row.result)).or_default().0 += 1;
            } else {
                *finished_on_host += 1;
            }
            times.extend(row.duration_ms);
            memory.extend(row.peak_memory_kib.map(|kib| kib.saturating_mul(1_024)));
        }

        Ok(ArrayStatistics {
            reasons: FailureGroups::of(reasons),
            hosts: FailureGroups::of(hosts),
            run_milliseconds: Distribution::of(times),
            peak_memory_bytes: Distribution::of(memory),
            has_deleted_rows: runs.has_deleted_rows,
        })
    }
}

impl FailureGroups {
    /// Takes the numbers of failed and of finished indexes.
    fn of(counts: BTreeMap<impl Into<String>, (usize, usize)>) -> Self {
        let groups = counts
            .into_iter()
            .map(|(name, (failed, finished))| FailureGroup {
                name: name.into(),
                failed,
                finished,
            });
        let mut groups = Vec::from_iter(groups.filter(|group| group.failed > 0));
        groups.sort_by_key(|group| Reverse(group.failed));
        let omitted = groups.len().saturating_sub(GROUPS_MAX);
        groups.truncate(GROUPS_MAX);
        Self { groups, omitted }
    }
}

impl Distribution {
    fn of(mut values: Vec<u64>) -> Option<Self> {
        values.sort_unstable();
        let min = *values.first()?;
        let max = *values.last()?;
        let percentile = |percent: usize| values[(values.len() * percent).div_ceil(100) - 1];
        let median = percentile(50);
        let is_logarithmic = max / median.max(1) >= LOGARITHMIC_RATIO;

        let count_up_to = |bound: u64| values.partition_point(|value| *value <= bound);
        let mut bins = Vec::new();
        let mut start = min;
        let mut counted = 0;
        for end in bin_ends(min, max, is_logarithmic) {
            let count = count_up_to(end) - counted;
            bins.push(Bin {
                min: start,
                max: end,
                count,
            });
            start = end.saturating_add(1);
            counted += count;
        }
        Some(Self {
            min,
            median,
            p95: percentile(95),
            max,
            is_logarithmic,
            bins,
        })
    }
}

/// Returns the largest value of each bin.
fn bin_ends(min: u64, max: u64, is_logarithmic: bool) -> Vec<u64> {
    let width = (max - min) / BINS_MAX + 1;
    let base = min.max(1) as f64;
    let factor = (max as f64 / base).powf(1.0 / BINS_MAX as f64);
    let ends = (1..BINS_MAX).map(|number| {
        if is_logarithmic {
            (base * factor.powf(number as f64)) as u64
        } else {
            min.saturating_add(width * number - 1)
        }
    });
    let mut ends = Vec::from_iter(ends.filter(|end| (min..max).contains(end)).chain([max]));
    ends.dedup();
    ends
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_in_one_bin() {
        for (values, is_logarithmic) in [
            (vec![7], false),
            (vec![0, 0, 1], false),
            (Vec::from_iter(1..=1_000), false),
            (vec![0, 5, 5, 6, u64::MAX], true),
        ] {
            let distribution = Distribution::of(values.clone()).unwrap();
            assert_eq!(distribution.is_logarithmic, is_logarithmic);
            assert!(distribution.bins.len() as u64 <= BINS_MAX);
            for bin in &distribution.bins {
                let within = values
                    .iter()
                    .filter(|value| (bin.min..=bin.max).contains(value));
                assert_eq!(bin.count, within.count());
            }
            let counted: usize = distribution.bins.iter().map(|bin| bin.count).sum();
            assert_eq!(counted, values.len());
        }
        assert!(Distribution::of(Vec::new()).is_none());
    }

    #[test]
    fn a_percentile_is_the_value_of_the_nearest_rank() {
        let distribution = Distribution::of(Vec::from_iter((1..=200).rev())).unwrap();
        assert_eq!([distribution.median, distribution.p95], [100, 190]);
    }
}
