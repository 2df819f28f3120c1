//! `TimeSeries`: samples over time in a bounded number of buckets. When it is full, adjacent
//! buckets are merged in pairs.

use std::collections::BTreeMap;

use manifests::duration::Span;

use super::real;
use super::report::ReportSample;

/// Maximum number of buckets, about the resolution of the chart.
const FRAMES_MAX: usize = 480;

/// Initial bucket length.
const FRAME_MS: u64 = 1_000;

/// One time bucket: each value multiplied by the milliseconds for which it held.
#[derive(Clone, Debug, Default)]
struct SeriesBucket {
    ms: u64,
    sums: ReportSample,
}

/// The buckets in time order. All but the last are full.
#[derive(Debug)]
pub(super) struct TimeSeries {
    frame_ms: u64,
    frames: Vec<SeriesBucket>,
}

impl Default for TimeSeries {
    fn default() -> Self {
        Self {
            frame_ms: FRAME_MS,
            frames: Vec::new(),
        }
    }
}

impl TimeSeries {
    /// Appends a sample that held for `ms`.
    pub(super) fn add(&mut self, sample: &ReportSample, mut ms: u64) {
        while ms > 0 {
            let frame_ms = self.frame_ms;
            if self.frames.last().is_none_or(|last| last.ms >= frame_ms) {
                if self.frames.len() >= FRAMES_MAX {
                    self.halve();
                    continue;
                }
                self.frames.push(SeriesBucket::default());
            }
            if let Some(last) = self.frames.last_mut() {
                let part = ms.min(frame_ms - last.ms);
                last.ms += part;
                add(&mut last.sums, sample, real(part));
                ms -= part;
            }
        }
    }

    fn halve(&mut self) {
        self.frame_ms *= 2;
        let mut frames = std::mem::take(&mut self.frames).into_iter();
        while let Some(mut first) = frames.next() {
            if let Some(second) = frames.next() {
                first.ms += second.ms;
                add(&mut first.sums, &second.sums, 1.0);
            }
            self.frames.push(first);
        }
    }

    /// Returns the mean of each bucket.
    pub(super) fn moments(&self) -> Vec<ReportSample> {
        let mut at_ms = 0;
        let moment = |frame: &SeriesBucket| {
            let at = Span::from_ms(at_ms);
            at_ms += frame.ms;
            ReportSample {
                at,
                ..mean(&frame.sums, frame.ms)
            }
        };
        self.frames.iter().map(moment).collect()
    }

    /// Returns the mean over the whole series.
    pub(super) fn mean(&self) -> ReportSample {
        let (mut ms, mut sums) = (0, ReportSample::default());
        for frame in &self.frames {
            ms += frame.ms;
            add(&mut sums, &frame.sums, 1.0);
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
    let ms = real(ms.max(1));
    let each = |sums: &BTreeMap<String, f64>| {
        let sums = sums.iter();
        sums.map(|(name, sum)| (name.clone(), sum / ms)).collect()
    };
    ReportSample {
        at: Span::default(),
        used: each(&sums.used),
        shares: each(&sums.shares),
        dues: each(&sums.dues),
        fairness: sums.fairness / ms,
        running: sums.running / ms,
        waiting: sums.waiting / ms,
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
    fn frames_stay_few_and_keep_the_mean() {
        let mut series = TimeSeries::default();
        series.add(&running(4.0), 1_500);
        series.add(&running(0.0), 500);
        let first: Vec<f64> = series
            .moments()
            .iter()
            .map(|moment| moment.running)
            .collect();
        assert_eq!(first, [4.0, 2.0]);
        series.add(&running(1.0), 86_400_000);
        assert!(series.moments().len() <= FRAMES_MAX);
        let mean = series.mean().running;
        assert!((mean - 1.0).abs() < 0.001, "{mean}");
    }
}
