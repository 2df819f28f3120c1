//! `ExpectedRuns`: what runs on the agents, and until when.
//!
//! A task ends after its `expectedDuration`, or else at its time limit. One that has overrun held
//! capacity can be evicted at once. Any other is assumed to run as long again as it has run so far.
//! Such a guess serves to choose agents, but is never reported.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::explain::LATE_END;
use stoa_manifests::kinds::RunTime;
use stoa_manifests::resources::Resources;

use crate::ledger::ChargeTarget;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// The least that a task of unknown duration is assumed to run on.
const UNKNOWN_MIN: Span = Span::from_mins(10);

/// When a unit can start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StartEstimate {
    /// At this time, going by the declared durations of running tasks.
    At(UnixMillis),
    /// After this task, which has no duration or has overrun it. The time is a guess.
    After(UnixMillis, ObjectKey),
    /// After this task, which restarts whenever it ends.
    AfterService(ObjectKey),
}

impl StartEstimate {
    /// Returns the time, known or guessed.
    pub(crate) fn at(&self) -> UnixMillis {
        match self {
            Self::At(at) | Self::After(at, _) => *at,
            Self::AfterService(_) => UnixMillis::NEVER,
        }
    }

    /// Returns the time, if it is known.
    pub(crate) fn known_at(&self) -> Option<UnixMillis> {
        matches!(self, Self::At(_)).then(|| self.at())
    }

    /// Returns the estimate for waiting until a running task has ended.
    pub(crate) fn of(task: &CachedTask, now: UnixMillis) -> Self {
        if task.is_stopping_promptly() || task.has_overrun(now) {
            return Self::At(now);
        }
        let estimate = task
            .expected_duration
            .map(|duration| task.started_at.saturating_add(task.whole_run(duration)));
        let estimate = estimate.filter(|end| now < end.saturating_add(LATE_END));
        let ends = [task.deadline(), task.overrun_at(), estimate];
        Self::new(task, task.started_at, ends.into_iter().flatten().min(), now)
    }

    fn new(
        task: &CachedTask,
        started_at: UnixMillis,
        end: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Self {
        let age = now.saturating_since(started_at).max(UNKNOWN_MIN);
        match end {
            _ if task.is_service && !task.is_stopping() => Self::AfterService(task.key.clone()),
            Some(end) => Self::At(end.max(now)),
            None => Self::After(now.saturating_add(age), task.key.clone()),
        }
    }

    /// Returns the estimate for waiting until both have ended.
    pub(super) fn and(self, other: Self) -> Self {
        let latest = self.at().max(other.at());
        match self.max(other) {
            Self::After(_, task) => Self::After(latest, task),
            known @ (Self::At(_) | Self::AfterService(_)) => known,
        }
    }
}

/// A task that runs, or is being bound.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedRun<'a> {
    pub end: StartEstimate,
    pub(super) started_at: UnixMillis,
    /// Whether its end is only the right to evict it.
    pub(super) awaits_eviction: bool,
    pub(super) is_pilot: bool,
    /// When its agent stops it permanently.
    pub(super) deadline: Option<UnixMillis>,
    pub(super) resources: &'a Resources,
    pub(super) pool: Option<&'a ObjectName>,
    pub(super) reservation: Option<&'a ObjectKey>,
}

impl<'a> ExpectedRun<'a> {
    /// Returns the run of a task that was placed at `started_at`, and that the cache shows as pending.
    pub(crate) fn of_binding(
        cache: &ObjectCache,
        task: &CachedTask,
        (target, resources): (&'a ChargeTarget, &'a Resources),
        started_at: UnixMillis,
        now: UnixMillis,
    ) -> Self {
        let pool = target.pool.as_ref();
        let run_time = pool.map_or_else(RunTime::default, |pool| cache.run_time_of(pool));
        let after = |length: Option<Span>| Some(started_at.saturating_add(length?));
        Self {
            end: StartEstimate::new(task, started_at, after(task.run_duration_in(run_time)), now),
            started_at,
            awaits_eviction: false,
            is_pilot: task.is_pilot,
            deadline: if task.is_service {
                None
            } else {
                after(task.limit_in(run_time))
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
    pub now: UnixMillis,
}

impl<'a> ExpectedRuns<'a> {
    /// Returns the runs as the cache shows them.
    pub(crate) const fn cached(cache: &'a ObjectCache, now: UnixMillis) -> Self {
        Self {
            cache,
            bound: BTreeMap::new(),
            superseded: None,
            now,
        }
    }

    /// Returns the runs on one agent.
    pub(super) fn on(&self, agent: &ObjectName) -> Vec<ExpectedRun<'a>> {
        let cache = self.cache;
        let tasks = cache.tasks_on(agent);
        let tasks = tasks.filter(|task| self.superseded.is_none_or(|all| !all.contains(&task.key)));
        let cached = tasks.map(|task| ExpectedRun {
            end: StartEstimate::of(task, self.now),
            started_at: task.started_at,
            awaits_eviction: task.has_overrun(self.now) && !task.is_stopping_promptly(),
            is_pilot: task.is_pilot,
            deadline: if task.is_service {
                None
            } else {
                task.deadline()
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
