//! `TimeSeries`: samples over time in a bounded number of buckets. When it is full, adjacent
//! buckets are merged in pairs.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;

use super::report::ReportSample;
use super::to_f64;

/// Maximum number of buckets, about the resolution of the chart.
const BUCKETS_MAX: usize = 480;

/// Initial bucket length.
const BUCKET_MS: u64 = 1_000;

/// One time bucket. It sums the samples, each multiplied by the number of milliseconds that it
/// lasted.
#[derive(Clone, Debug, Default)]
struct SeriesBucket {
    ms: u64,
    sums: ReportSample,
}

/// The buckets in time order. All but the last are full.
#[derive(Debug)]
pub(super) struct TimeSeries {
    bucket_ms: u64,
    buckets: Vec<SeriesBucket>,
}

impl Default for TimeSeries {
    fn default() -> Self {
        Self {
            bucket_ms: BUCKET_MS,
            buckets: Vec::new(),
        }
    }
}

impl TimeSeries {
    /// Appends a sample that lasted for `ms` milliseconds.
    pub(super) fn add(&mut self, sample: &ReportSample, mut ms: u64) {
        while ms > 0 {
            let bucket_ms = self.bucket_ms;
            if self.buckets.last().is_none_or(|last| last.ms >= bucket_ms) {
                if self.buckets.len() >= BUCKETS_MAX {
                    self.merge_pairs();
                    continue;
                }
                self.buckets.push(SeriesBucket::default());
            }
            if let Some(last) = self.buckets.last_mut() {
                let part = ms.min(bucket_ms - last.ms);
                last.ms += part;
                add(&mut last.sums, sample, to_f64(part));
                ms -= part;
            }
        }
    }

    fn merge_pairs(&mut self) {
        self.bucket_ms *= 2;
        let mut buckets = std::mem::take(&mut self.buckets).into_iter();
        while let Some(mut first) = buckets.next() {
            if let Some(second) = buckets.next() {
                first.ms += second.ms;
                add(&mut first.sums, &second.sums, 1.0);
            }
            self.buckets.push(first);
        }
    }

    /// Returns the mean of each bucket.
    pub(super) fn samples(&self) -> Vec<ReportSample> {
        let mut at_ms = 0;
        let sample = |bucket: &SeriesBucket| {
            let at = Span::from_ms(at_ms);
            at_ms += bucket.ms;
            ReportSample {
                at,
                ..mean(&bucket.sums, bucket.ms)
            }
        };
        self.buckets.iter().map(sample).collect()
    }

    /// Returns the mean over the whole series.
    pub(super) fn mean(&self) -> ReportSample {
        let mut ms = 0;
        let mut sums = ReportSample::default();
        for bucket in &self.buckets {
            ms += bucket.ms;
            add(&mut sums, &bucket.sums, 1.0);
        }
        mean(&sums, ms)
    }
}

fn add(into: &mut ReportSample, more: &ReportSample, factor: f64) {
    let maps = [
        (&mut into.used, &more.used),
        (&mut into.shares, &more.shares),
        (&mut into.dues, &more.dues),
    ];
    for (sums, values) in maps {
        for (name, value) in values {
            match sums.get_mut(name) {
                Some(sum) => *sum += value * factor,
                None => _ = sums.insert(name.clone(), value * factor),
            }
        }
    }
    into.fairness += more.fairness * factor;
    into.running += more.running * factor;
    into.waiting += more.waiting * factor;
}

fn mean(sums: &ReportSample, ms: u64) -> ReportSample {
    let ms = to_f64(ms.max(1));
    let each = |sums: &BTreeMap<String, f64>| {
        let sums = sums.iter();
        sums.map(|(name, sum)| (name.clone(), sum / ms)).collect()
    };
    ReportSample {
        used: each(&sums.used),
        shares: each(&sums.shares),
        dues: each(&sums.dues),
        fairness: sums.fairness / ms,
        running: sums.running / ms,
        waiting: sums.waiting / ms,
        ..ReportSample::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(count: f64) -> ReportSample {
        ReportSample {
            running: count,
            ..ReportSample::default()
        }
    }

    #[test]
    fn buckets_are_bounded_and_preserve_the_mean() {
        let mut series = TimeSeries::default();
        series.add(&running(4.0), 1_500);
        series.add(&running(0.0), 500);
        let first: Vec<f64> = series
            .samples()
            .iter()
            .map(|sample| sample.running)
            .collect();
        assert_eq!(first, [4.0, 2.0]);
        series.add(&running(1.0), 86_400_000);
        assert!(series.samples().len() <= BUCKETS_MAX);
        let mean = series.mean().running;
        assert!((mean - 1.0).abs() < 0.001, "{mean}");
    }
}
