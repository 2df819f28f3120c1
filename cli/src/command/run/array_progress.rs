//! The progress line and the summary of an array that runs in the foreground.

use std::collections::VecDeque;

use k8s_openapi::api::batch::v1::Job;
use stoa_manifests::duration::Span;
use stoa_manifests::workload::required_completions;

use crate::command::work::failed_indexes;

/// The rate is that of about the last half minute, so that it follows a change of the capacity.
const RATE_WINDOW_MS: u64 = 30_000;

/// Long indexes end too rarely for that window, so it reaches back over this many changes.
const SAMPLES_MIN: usize = 20;

/// How many indexes of an array are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexCounts {
    total: i32,
    succeeded: i32,
    failed: i32,
    running: i32,
}

/// The counts of an array over time.
#[derive(Debug, Default)]
pub(super) struct ProgressMeter {
    counts: IndexCounts,
    /// The times at which the number of ended indexes changed, and that number.
    samples: VecDeque<(u64, i32)>,
}

impl IndexCounts {
    pub(super) fn of(job: &Job) -> Self {
        let completions = job.spec.as_ref().and_then(|spec| spec.completions);
        let status = job.status.as_ref();
        Self {
            total: required_completions(&job.metadata, completions).unwrap_or(0),
            succeeded: status.and_then(|status| status.succeeded).unwrap_or(0),
            // `status.failed` also counts the runs that were retried.
            failed: failed_indexes(job).count(),
            running: status.and_then(|status| status.active).unwrap_or(0),
        }
    }

    const fn ended(self) -> i32 {
        self.succeeded + self.failed
    }

    /// Returns the result of an array that has ended after this time.
    pub(super) fn summary(self, elapsed_ms: u64) -> String {
        let mut text = format!("{} of {} succeeded", self.succeeded, self.total);
        let others = [
            (self.failed, "failed"),
            (self.total - self.ended(), "did not finish"),
        ];
        for (count, words) in others.into_iter().filter(|(count, _)| *count > 0) {
            text = format!("{text}, {count} {words}");
        }
        format!("{text}, in {}", Span::from_secs(elapsed_ms / 1_000))
    }
}

impl ProgressMeter {
    pub(super) fn observe(&mut self, counts: IndexCounts, now_ms: u64) {
        // The wait for the first start says nothing about the rate, and a rerun takes ends back.
        let has_waited = self.counts.ended() == 0 && self.counts.running == 0;
        if has_waited && counts.ended() == 0 || counts.ended() < self.counts.ended() {
            self.samples.clear();
        }
        self.counts = counts;

        let last = self.samples.back();
        if last.is_none_or(|(_, ended)| *ended != counts.ended()) {
            self.samples.push_back((now_ms, counts.ended()));
        }
        while self.samples.len() > SAMPLES_MIN && self.samples[0].0 + RATE_WINDOW_MS < now_ms {
            self.samples.pop_front();
        }
    }

    /// Returns the line for a terminal of this width. What does not fit is left out, from the end.
    pub(super) fn line(&self, now_ms: u64, width: usize) -> String {
        let counts = self.counts;
        let mut parts = vec![
            format!("{}/{} done", counts.ended(), counts.total),
            format!("{} failed", counts.failed),
            format!("{} running", counts.running),
        ];
        if let Some(rate) = self.ends_per_second(now_ms) {
            let left_s = f64::from(counts.total - counts.ended()) / rate;
            parts.push(format_rate(rate));
            parts.push(format!("{} left", round_time(left_s.ceil() as u64)));
        }

        // Some terminals wrap after the last column, and the line could then not be replaced.
        let width = width.saturating_sub(1);
        while parts.len() > 1 && parts.join(", ").len() > width {
            parts.pop();
        }
        let mut line = parts.join(", ");
        line.truncate(width);
        line
    }

    fn ends_per_second(&self, now_ms: u64) -> Option<f64> {
        let (since_ms, ended_then) = *self.samples.front()?;
        let ends = self.counts.ended() - ended_then;
        let elapsed_ms = now_ms.saturating_sub(since_ms);
        if ends <= 0 || elapsed_ms == 0 {
            return None;
        }
        Some(f64::from(ends) * 1_000.0 / elapsed_ms as f64)
    }
}

fn format_rate(per_second: f64) -> String {
    let (rate, unit) = if per_second >= 1.0 {
        (per_second, "s")
    } else if per_second * 60.0 >= 1.0 {
        (per_second * 60.0, "min")
    } else {
        (per_second * 3_600.0, "h")
    };
    let decimals = usize::from(rate < 10.0);
    format!("{rate:.decimals$}/{unit}")
}

/// An estimate of ten minutes or more is not good to the second.
const fn round_time(seconds: u64) -> Span {
    if seconds < 600 {
        Span::from_secs(seconds)
    } else {
        Span::from_mins(seconds / 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(succeeded: i32, failed: i32, running: i32) -> IndexCounts {
        IndexCounts {
            total: 1_000,
            succeeded,
            failed,
            running,
        }
    }

    #[test]
    fn the_rate_counts_from_the_first_start_and_the_line_fits() {
        let mut meter = ProgressMeter::default();
        meter.observe(counts(0, 0, 0), 0);
        assert_eq!(meter.line(5_000, 80), "0/1000 done, 0 failed, 0 running");
        meter.observe(counts(0, 0, 4), 60_000);
        meter.observe(counts(98, 2, 4), 62_000);
        for (width, expected) in [
            (80, "100/1000 done, 2 failed, 4 running, 50/s, 18s left"),
            (34, "100/1000 done, 2 failed"),
            (4, "100"),
            (0, ""),
        ] {
            assert_eq!(meter.line(62_000, width), expected);
        }
    }

    #[test]
    fn the_rate_follows_a_change_and_starts_again_after_a_rerun() {
        let mut meter = ProgressMeter::default();
        for second in 0..=100 {
            let ended = second + (second - 60).max(0) * 9;
            meter.observe(
                counts(ended - ended / 2, ended / 2, 1),
                second as u64 * 1_000,
            );
        }
        assert!(meter.line(100_000, 80).ends_with(" 10/s, 54s left"));
        meter.observe(counts(230, 0, 1), 101_000);
        assert!(meter.line(102_000, 80).ends_with("1 running"));
    }

    #[test]
    fn slow_rates_have_larger_units() {
        let rates = [2.5, 0.5, 0.001].map(format_rate);
        assert_eq!(rates, ["2.5/s", "30/min", "3.6/h"]);
    }

    #[test]
    fn the_summary_accounts_for_every_index() {
        let summary = counts(1_000, 0, 0).summary(12_500);
        assert_eq!(summary, "1000 of 1000 succeeded, in 12s");
        let summary = counts(7, 3, 0).summary(0);
        let expected = "7 of 1000 succeeded, 3 failed, 990 did not finish, in 0s";
        assert_eq!(summary, expected);
    }
}
