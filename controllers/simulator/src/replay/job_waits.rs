//! `JobWaits`: records the waits of whole jobs, to find the worst cases. A job is a task or a gang.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use stoa_controllers::model::{ObjectKey, ObjectName};
use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::meter::share;
use super::report::{JobWaitReport, LargeJobsReport, ReportSample};

/// The length of the list of worst cases.
const WORST_MAX: usize = 10;

#[derive(Debug)]
struct WaitingJob {
    key: ObjectKey,
    pool: ObjectName,
    arrived_ms: u64,
    /// The sum over its tasks.
    amount: Resources,
    has_started: bool,
    /// When one of its tasks was pending, in milliseconds since the start.
    waits: Vec<Range<u64>>,
}

/// All jobs that have arrived.
#[derive(Debug, Default)]
pub(super) struct JobWaits {
    jobs: Vec<WaitingJob>,
    /// The index of the latest job with each name.
    indices: BTreeMap<ObjectKey, usize>,
}

impl WaitingJob {
    fn longest_ms(&self) -> u64 {
        let lengths = self.waits.iter().map(|wait| wait.end - wait.start);
        lengths.max().unwrap_or(0)
    }
}

impl JobWaits {
    /// Records the arrival of one task of a job. The tasks of a gang arrive together.
    pub(super) fn arrive(
        &mut self,
        key: &ObjectKey,
        pool: &ObjectName,
        amount: &Resources,
        at_ms: u64,
    ) {
        if let Some(job) = self.job(key).filter(|job| job.arrived_ms == at_ms) {
            job.amount = job.amount.saturating_add(amount);
            return;
        }
        self.indices.insert(key.clone(), self.jobs.len());
        self.jobs.push(WaitingJob {
            key: key.clone(),
            pool: pool.clone(),
            arrived_ms: at_ms,
            amount: amount.clone(),
            has_started: false,
            waits: Vec::new(),
        });
    }

    /// Records that a task of the job started.
    pub(super) fn start(&mut self, key: &ObjectKey) {
        if let Some(job) = self.job(key) {
            job.has_started = true;
        }
    }

    /// Records when a task of the job was pending.
    pub(super) fn record(&mut self, key: &ObjectKey, wait: Range<u64>) {
        let is_new = |job: &&mut WaitingJob| !wait.is_empty() && job.waits.last() != Some(&wait);
        if let Some(job) = self.job(key).filter(is_new) {
            job.waits.push(wait);
        }
    }

    /// Returns the jobs that never started, then those that waited, each by longest wait.
    pub(super) fn worst(&self, total: &Resources) -> Vec<JobWaitReport> {
        let waited = self
            .jobs
            .iter()
            .filter(|job| !job.has_started || !job.waits.is_empty());
        let mut jobs: Vec<&WaitingJob> = waited.collect();
        jobs.sort_by_key(|job| (job.has_started, Reverse(job.longest_ms())));
        let reports = jobs.into_iter().take(WORST_MAX).map(|job| JobWaitReport {
            name: job.key.to_string(),
            pool: job.pool.to_string(),
            size: share(&job.amount, total),
            arrived: Span::from_ms(job.arrived_ms),
            started: job.has_started,
            waited: Span::from_ms(job.longest_ms()),
        });
        reports.collect()
    }

    /// Summarizes the largest tenth of the jobs.
    pub(super) fn large_jobs(&self, total: &Resources) -> LargeJobsReport {
        let (size_min, jobs) = self.largest_tenth(total);
        let longest_ms = jobs.iter().map(|job| job.longest_ms()).max();
        LargeJobsReport {
            count: jobs.len(),
            size_min,
            never_started: jobs.iter().filter(|job| !job.has_started).count(),
            longest: Span::from_ms(longest_ms.unwrap_or(0)),
        }
    }

    /// Sets the waiting times of the samples. The last sample ends at `end_ms`.
    pub(super) fn fill(&self, samples: &mut [ReportSample], end_ms: u64, total: &Resources) {
        let ends = samples.iter().skip(1).map(|sample| sample.at.ms());
        let ends: Vec<u64> = ends.chain([end_ms]).collect();
        let all = longest_so_far(self.jobs.iter(), &ends);
        let large = longest_so_far(self.largest_tenth(total).1.into_iter(), &ends);
        for (sample, waits) in samples.iter_mut().zip(all.into_iter().zip(large)) {
            (sample.longest_wait, sample.longest_large_wait) = waits;
        }
    }

    /// Returns the smallest dominant share among the largest tenth, and all jobs that reach it.
    fn largest_tenth(&self, total: &Resources) -> (f64, Vec<&WaitingJob>) {
        let size = |job: &WaitingJob| share(&job.amount, total);
        let mut sizes: Vec<f64> = self.jobs.iter().map(size).collect();
        sizes.sort_by(|one, other| other.total_cmp(one));
        let last = sizes.len().div_ceil(10).saturating_sub(1);
        let size_min = sizes.get(last).copied().unwrap_or(0.0);
        let jobs = self.jobs.iter().filter(|job| size(job) >= size_min);
        (size_min, jobs.collect())
    }

    fn job(&mut self, key: &ObjectKey) -> Option<&mut WaitingJob> {
        self.jobs.get_mut(*self.indices.get(key)?)
    }
}

/// Returns the longest wait that was under way in each interval, given the intervals' ends.
fn longest_so_far<'a>(jobs: impl Iterator<Item = &'a WaitingJob>, ends: &[u64]) -> Vec<Span> {
    let mut longest = vec![Span::default(); ends.len()];
    for wait in jobs.flat_map(|job| &job.waits) {
        let first = ends.partition_point(|end| *end <= wait.start);
        for (longest, end) in longest.iter_mut().zip(ends).skip(first) {
            *longest = Span::from_ms(wait.end.min(*end) - wait.start).max(*longest);
            if *end >= wait.end {
                break;
            }
        }
    }
    longest
}
