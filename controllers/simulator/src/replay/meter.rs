//! `ReplayMeter`: integrates each pool's allocation and demand over time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_controllers::model::{ObjectKey, ObjectName};
use stoa_controllers::object_cache::ObjectCache;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::{Ratio, Resources};

use super::fair_share::{PoolShareSettings, PoolUsage, fair_shares, jain_index};
use super::job_waits::JobWaits;
use super::report::{
    FairnessIndex, PoolReport, ReplayReport, ReportSample, ReportTaskCounts, ResourceUtilisation,
    TaskClassReport,
};
use super::series::TimeSeries;
use super::to_f64;
use super::waits::WaitTimes;

/// Whether a task is pending or running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MeteredState {
    /// Runnable but not placed.
    Pending,
    /// Placed on an agent.
    Running,
}

/// The resources of a pool's running and pending tasks.
#[derive(Debug, Default)]
struct PoolTotals {
    running: Resources,
    pending: Resources,
}

/// Collects the measurements of a simulation.
#[derive(Debug, Default)]
pub(super) struct ReplayMeter {
    waits: WaitTimes,
    pub(super) jobs: JobWaits,
    pub(super) tasks: ReportTaskCounts,
    evictions: BTreeMap<String, u64>,
    lost_ms: u64,
    totals: BTreeMap<ObjectName, PoolTotals>,
    series: TimeSeries,
    /// The cached current sample and Jain's index. `None` if they must be recomputed.
    snapshot: Option<(ReportSample, Option<f64>)>,
    /// For how long Jain's index was defined, and its integral over that time.
    jain_ms: u64,
    jain_sum: f64,
    /// The most that the cluster has had of each resource.
    capacity: Resources,
    pub(super) elapsed_ms: u64,
}

impl ReplayMeter {
    /// Records that a task of the pool entered this state.
    pub(super) fn enter(&mut self, pool: &ObjectName, amount: &Resources, state: MeteredState) {
        let (sum, count) = self.entry(pool, state);
        *sum = sum.saturating_add(amount);
        *count += 1;
    }

    /// Records that a task of the pool left this state.
    pub(super) fn leave(&mut self, pool: &ObjectName, amount: &Resources, state: MeteredState) {
        let (sum, count) = self.entry(pool, state);
        *sum = sum.saturating_sub(amount);
        *count = count.saturating_sub(1);
    }

    fn entry(&mut self, pool: &ObjectName, state: MeteredState) -> (&mut Resources, &mut u64) {
        self.snapshot = None;
        let totals = self.totals.entry(pool.clone()).or_default();
        match state {
            MeteredState::Pending => (&mut totals.pending, &mut self.tasks.waiting),
            MeteredState::Running => (&mut totals.running, &mut self.tasks.running),
        }
    }

    /// Records that a task of the job has waited for `ms` until now.
    pub(super) fn record_wait(
        &mut self,
        job: &ObjectKey,
        pool: &ObjectName,
        class: &ObjectName,
        ms: u64,
    ) {
        self.waits.record(pool, class, ms);
        self.jobs
            .record(job, self.elapsed_ms.saturating_sub(ms)..self.elapsed_ms);
    }

    /// Records an eviction, with its reason and the run time lost.
    pub(super) fn record_eviction(&mut self, reason: &str, ran_ms: u64) {
        *self.evictions.entry(reason.to_owned()).or_default() += 1;
        self.lost_ms = self.lost_ms.saturating_add(ran_ms);
    }

    /// Invalidates the current sample after hosts or pools changed.
    pub(super) fn invalidate(&mut self) {
        self.snapshot = None;
    }

    /// Records that the current state lasted for `ms`.
    pub(super) fn advance(&mut self, ms: u64, cache: &ObjectCache, total: &Resources) {
        self.capacity = Resources::max(&self.capacity, total);
        if ms == 0 {
            return;
        }
        self.elapsed_ms += ms;
        let snapshot = self.snapshot.take();
        let snapshot = snapshot.unwrap_or_else(|| self.recompute(cache, total));
        self.series.add(&snapshot.0, ms);
        if let Some(jain) = snapshot.1 {
            self.jain_ms += ms;
            self.jain_sum += jain * to_f64(ms);
        }
        self.snapshot = Some(snapshot);
    }

    /// Returns the current sample and Jain's index.
    pub(super) fn recompute(
        &self,
        cache: &ObjectCache,
        total: &Resources,
    ) -> (ReportSample, Option<f64>) {
        let totals = self.totals.values();
        let used = totals.fold(Resources::default(), |sum, book| {
            sum.saturating_add(&book.running)
        });
        let usages = self.totals.iter().map(|(pool, book)| {
            let usage = PoolUsage {
                allocated: share(&book.running, total),
                demand: share(&book.running.saturating_add(&book.pending), total),
            };
            (pool.clone(), usage)
        });
        let (pools, fairness) =
            fair_shares(&usages.collect(), |pool| share_settings(cache, pool, total));
        let part = |name: &str| fraction(used.get(name).as_u128(), total.get(name).as_u128());
        let used = total
            .scalars()
            .map(|(name, _)| (name.to_owned(), part(name)));
        let sample = ReportSample {
            used: used.collect(),
            shares: pools
                .iter()
                .map(|(pool, it)| (pool.to_string(), it.actual))
                .collect(),
            dues: pools
                .iter()
                .map(|(pool, it)| (pool.to_string(), it.fair))
                .collect(),
            fairness,
            running: to_f64(self.tasks.running),
            waiting: to_f64(self.tasks.waiting),
            ..ReportSample::default()
        };
        (
            sample,
            jain_index(self.totals.keys().filter_map(|pool| pools.get(pool))),
        )
    }

    /// Builds the report.
    pub(super) fn report(self, cache: &ObjectCache, notes: Vec<String>) -> ReplayReport {
        let mut course = self.series.samples();
        let mean = self.series.mean();
        self.jobs.fill(&mut course, self.elapsed_ms, &self.capacity);
        let resources = mean.used.iter().map(|(name, mean)| {
            let samples = course.iter().filter_map(|sample| sample.used.get(name));
            ResourceUtilisation {
                name: name.clone(),
                mean: *mean,
                peak: samples.copied().fold(0.0, f64::max),
            }
        });
        let mut pools: Vec<_> = mean
            .shares
            .iter()
            .map(|(name, share)| PoolReport {
                name: name.clone(),
                weight: weight(cache, name),
                share: *share,
                due: mean.dues.get(name).copied().unwrap_or(0.0),
                waits: self.waits.for_pool(name),
            })
            .collect();
        let mut classes: Vec<_> = self
            .waits
            .by_class()
            .into_iter()
            .map(|(name, waits)| TaskClassReport {
                name: name.to_string(),
                waits,
            })
            .collect();
        pools.sort_by_key(|pool| Reverse(pool.waits.longest));
        classes.sort_by_key(|class| Reverse(class.waits.longest));
        let fairness = course.iter().map(|sample| sample.fairness);
        ReplayReport {
            lasted: Span::from_ms(self.elapsed_ms),
            tasks: self.tasks,
            worst: self.jobs.worst(&self.capacity),
            large_jobs: self.jobs.large_jobs(&self.capacity),
            resources: resources.collect(),
            fairness: FairnessIndex {
                mean: mean.fairness,
                lowest: fairness.fold(1.0, f64::min),
                jain: match self.jain_ms {
                    0 => 1.0,
                    ms => self.jain_sum / to_f64(ms),
                },
            },
            waits: self.waits.all(),
            pools,
            classes,
            agent_groups: Vec::new(),
            schedulers: Vec::new(),
            evictions: self.evictions,
            lost: Span::from_ms(self.lost_ms),
            course,
            notes,
        }
    }
}

/// Returns the dominant share of an amount.
pub(super) fn share(amount: &Resources, total: &Resources) -> f64 {
    let share = amount.dominant_share(total);
    share.map_or(0.0, |(_, share)| share.to_f64())
}

/// Returns `part / all`, or zero if `all` is zero.
fn fraction(part: u128, all: u128) -> f64 {
    Ratio::new(part, all).map_or(0.0, Ratio::to_f64)
}

pub(super) fn weight(cache: &ObjectCache, pool: &str) -> f64 {
    let milli = cache
        .pools
        .get(pool)
        .map_or(1_000, |pool| pool.weight_milli);
    to_f64(milli.max(1)) / 1_000.0
}

/// Returns a pool's weight and limit. The pool's dominant resource may change, so the limit is the
/// highest of its per-resource limits, as a share of the cluster.
fn share_settings(cache: &ObjectCache, pool: &str, total: &Resources) -> PoolShareSettings {
    let limits = cache.pools.get(pool).map(|pool| &pool.limits);
    let limits = limits.into_iter().flatten();
    let limits = limits.map(|(name, limit)| {
        let limit = u128::from(limit.unsigned_abs());
        fraction(limit, total.get(name).as_u128())
    });
    PoolShareSettings {
        weight: weight(cache, pool),
        limit: limits.reduce(f64::max).unwrap_or(f64::MAX),
    }
}
