//! `ExpectedRuns`: what runs on the agents, and until when.
//!
//! A task ends after its `expectedDuration`, or else at its time limit. One that has overrun held
//! capacity can be evicted at once. Any other is assumed to run as long again as it has run so far.
//! Such a guess serves to choose agents, but is never reported.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::RunTime;
use manifests::resources::Resources;

use crate::ledger::ChargeTarget;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;

/// The least that a task of unknown duration is assumed to run on.
const UNKNOWN_MIN_MS: u64 = 600_000;

/// How long after its `expectedDuration` a task is still taken to be about to end. Without it, a task
/// that is a second late would open a hold to long tasks.
pub(crate) const LATE_END_MS: u64 = 60_000;

/// When a unit can start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StartEstimate {
    /// At this time, going by the declared durations of running tasks.
    At(u64),
    /// After this task, which has no duration or has overrun it. The time is a guess.
    After(u64, ObjectKey),
    /// After this task, which restarts whenever it ends.
    AfterService(ObjectKey),
}

impl StartEstimate {
    /// Returns the time, known or guessed.
    pub(crate) fn ms(&self) -> u64 {
        match self {
            Self::At(at_ms) | Self::After(at_ms, _) => *at_ms,
            Self::AfterService(_) => u64::MAX,
        }
    }

    /// Returns the time, if it is known.
    pub(crate) fn known_ms(&self) -> Option<u64> {
        matches!(self, Self::At(_)).then(|| self.ms())
    }

    /// Returns the estimate for waiting until a running task has ended.
    pub(crate) fn of(task: &CachedTask, now_ms: u64) -> Self {
        if task.is_stopping_promptly() || task.has_overrun(now_ms) {
            return Self::At(now_ms);
        }
        let estimate_ms = task
            .expected_ms
            .map(|ms| task.started_ms.saturating_add(ms));
        let estimate_ms = estimate_ms.filter(|ms| now_ms < ms.saturating_add(LATE_END_MS));
        let ends = [task.deadline_ms(), task.overrun_ms(), estimate_ms];
        Self::new(
            task,
            task.started_ms,
            ends.into_iter().flatten().min(),
            now_ms,
        )
    }

    fn new(task: &CachedTask, started_ms: u64, end_ms: Option<u64>, now_ms: u64) -> Self {
        let age_ms = now_ms.saturating_sub(started_ms).max(UNKNOWN_MIN_MS);
        match end_ms {
            _ if task.is_service && !task.is_stopping() => Self::AfterService(task.key.clone()),
            Some(end_ms) => Self::At(end_ms.max(now_ms)),
            None => Self::After(now_ms.saturating_add(age_ms), task.key.clone()),
        }
    }

    /// Returns the estimate for waiting until both have ended.
    pub(super) fn and(self, other: Self) -> Self {
        let latest_ms = self.ms().max(other.ms());
        match self.max(other) {
            Self::After(_, task) => Self::After(latest_ms, task),
            known @ (Self::At(_) | Self::AfterService(_)) => known,
        }
    }
}

/// A task that runs, or is being bound.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedRun<'a> {
    pub end: StartEstimate,
    pub(super) started_ms: u64,
    /// Whether its end is only the right to evict it.
    pub(super) awaits_eviction: bool,
    /// When its agent stops it permanently.
    pub(super) deadline_ms: Option<u64>,
    pub(super) resources: &'a Resources,
    pub(super) pool: Option<&'a ObjectName>,
    pub(super) reservation: Option<&'a ObjectKey>,
}

impl<'a> ExpectedRun<'a> {
    /// Returns the run of a task that was placed at `started_ms`, and that the cache shows as pending.
    pub(crate) fn of_binding(
        cache: &ObjectCache,
        task: &CachedTask,
        (target, resources): (&'a ChargeTarget, &'a Resources),
        started_ms: u64,
        now_ms: u64,
    ) -> Self {
        let pool = target.pool.as_ref();
        let run_time = pool.map_or_else(RunTime::default, |pool| cache.run_time_of(pool));
        let after = |length_ms: Option<u64>| Some(started_ms.saturating_add(length_ms?));
        Self {
            end: StartEstimate::new(task, started_ms, after(task.run_ms_in(run_time)), now_ms),
            started_ms,
            awaits_eviction: false,
            deadline_ms: if task.is_service {
                None
            } else {
                after(task.limit_ms_in(run_time))
            },
            resources,
            pool,
            reservation: target.source.as_ref(),
        }
    }
}

/// The runs of the cache, with the changes that it does not show.
#[derive(Debug)]
pub(crate) struct ExpectedRuns<'a> {
    pub cache: &'a ObjectCache,
    /// The runs that are being bound, by agent.
    pub bound: BTreeMap<&'a ObjectName, Vec<ExpectedRun<'a>>>,
    /// In a forecast: the tasks whose cached state no longer applies.
    pub superseded: Option<&'a BTreeSet<ObjectKey>>,
    pub now_ms: u64,
}

impl<'a> ExpectedRuns<'a> {
    /// Returns the runs as the cache shows them.
    pub(crate) const fn cached(cache: &'a ObjectCache, now_ms: u64) -> Self {
        Self {
            cache,
            bound: BTreeMap::new(),
            superseded: None,
            now_ms,
        }
    }

    /// Returns the runs on one agent.
    pub(super) fn on(&self, agent: &ObjectName) -> Vec<ExpectedRun<'a>> {
        let cache = self.cache;
        let tasks = cache.tasks_on(agent);
        let tasks = tasks.filter(|task| self.superseded.is_none_or(|all| !all.contains(&task.key)));
        let cached = tasks.map(|task| ExpectedRun {
            end: StartEstimate::of(task, self.now_ms),
            started_ms: task.started_ms,
            awaits_eviction: task.has_overrun(self.now_ms) && !task.is_stopping_promptly(),
            deadline_ms: if task.is_service {
                None
            } else {
                task.deadline_ms()
            },
            resources: task.charged_resources(),
            pool: cache.charged_pool(task),
            reservation: task.reservation.as_ref(),
        });
        let bound = self.bound.get(agent).into_iter().flatten();
        cached.chain(bound.cloned()).collect()
    }

    /// Returns the agents that have runs.
    pub(super) fn agents(&self) -> BTreeSet<&'a ObjectName> {
        let cached = self.cache.by_rank().map(|(_, agent)| agent);
        cached.chain(self.bound.keys().copied()).collect()
    }
}
