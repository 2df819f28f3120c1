//! Estimates the CPUs that runs have requested and leave idle. The agent offers them as revocable.
//!
//! The estimate is the requests of the other runs, minus the peak usage of each within a window,
//! minus a margin. A run that is younger than the window counts as using all that it requests.

use std::collections::{BTreeMap, VecDeque};

use stoa_runtime::RunId;

use crate::pressure::RunPressureUsage;

/// The part of the requests that is never offered, in percent.
const MARGIN_PERCENT: u64 = 10;

/// A smaller change of the estimate is not worth a write, in percent.
const CHANGE_MIN_PERCENT: u64 = 10;

/// The most changes that are reported within a window.
const REPORTS_PER_WINDOW: u64 = 5;

/// The recent CPU usage of an agent's runs, and what was last reported.
#[derive(Debug)]
pub(crate) struct IdleCpuEstimator {
    window_ms: u64,
    runs: BTreeMap<RunId, RecentUsage>,
    reported_millicores: u64,
    reported_ms: u64,
}

#[derive(Debug)]
struct RecentUsage {
    first_seen_ms: u64,
    /// The times and millicores of the samples that no later one reaches, so the peak is first.
    peaks: VecDeque<(u64, u64)>,
}

impl IdleCpuEstimator {
    pub(crate) const fn new(window_ms: u64) -> Self {
        Self {
            window_ms,
            runs: BTreeMap::new(),
            reported_millicores: 0,
            reported_ms: 0,
        }
    }

    /// Records a sample of all live runs. Returns the millicores to report, if a report is due. An
    /// unchanged number is repeated after each window, because registering again clears it.
    pub(crate) fn observe(&mut self, runs: &[RunPressureUsage], now_ms: u64) -> Option<u64> {
        let estimate = self.estimate(runs, now_ms);
        let known = self.reported_millicores;
        let waited_ms = now_ms.abs_diff(self.reported_ms);
        let has_changed = estimate.abs_diff(known) * 100 > known * CHANGE_MIN_PERCENT;
        if has_changed && waited_ms >= self.window_ms / REPORTS_PER_WINDOW {
            self.reported_millicores = estimate;
        } else if known == 0 || waited_ms < self.window_ms {
            return None;
        }
        self.reported_ms = now_ms;
        Some(self.reported_millicores)
    }

    fn estimate(&mut self, runs: &[RunPressureUsage], now_ms: u64) -> u64 {
        let mut before = std::mem::take(&mut self.runs);
        let mut offerable = 0_u64;
        let mut used = 0_u64;
        for run in runs.iter().filter(|run| !run.scope.is_revocable) {
            let mut recent = before.remove(&run.id).unwrap_or(RecentUsage {
                first_seen_ms: now_ms,
                peaks: VecDeque::new(),
            });
            let peak = recent.add(run.cpu.used, now_ms, self.window_ms);
            if now_ms >= recent.first_seen_ms + self.window_ms {
                offerable += run.cpu.requested * (100 - MARGIN_PERCENT) / 100;
                used += peak;
            }
            self.runs.insert(run.id.clone(), recent);
        }
        offerable.saturating_sub(used)
    }
}

impl RecentUsage {
    /// Adds a sample, and returns the peak of the window.
    fn add(&mut self, millicores: u64, now_ms: u64, window_ms: u64) -> u64 {
        self.peaks
            .retain(|(at_ms, peak)| *peak > millicores && now_ms < at_ms + window_ms);
        self.peaks.push_back((now_ms, millicores));
        self.peaks.front().map_or(millicores, |(_, peak)| *peak)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::tests::run;

    /// Returns the reports for a service of 2 CPUs with this usage in each minute.
    fn reports(usage: &[u64]) -> Vec<Option<u64>> {
        let mut estimator = IdleCpuEstimator::new(300_000);
        let samples = (1_u64..).zip(usage).map(|(minute, used)| {
            let mut service = run("a", 0, 0, *used);
            let mut batch = run("b", 0, 0, 1_500);
            (service.cpu.requested, batch.scope.is_revocable) = (2_000, true);
            estimator.observe(&[service, batch], minute * 60_000)
        });
        samples.collect()
    }

    #[test]
    fn a_young_run_offers_nothing_and_an_old_one_what_its_peak_leaves() {
        let found = reports(&[900, 400, 300, 300, 300, 300, 300]);
        assert_eq!(found, [None, None, None, None, None, Some(1_400), None]);
    }

    #[test]
    fn a_peak_lowers_the_estimate_at_once_and_for_a_window() {
        let found = reports(&[400, 400, 400, 400, 400, 400, 1_900, 400, 400, 400, 400, 400]);
        assert_eq!(
            found[5..],
            [Some(1_400), Some(0), None, None, None, None, Some(1_400)]
        );
    }
}
