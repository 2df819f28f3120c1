//! `ExpectedStarts`: the result of the last forecast, and when to make the next.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::explain::{Explanation, LATE_END, PlannedRun};

use crate::allocator::{Allocator, PlannedStart, StartForecast};
use crate::model::ObjectKey;
use crate::object_cache::{CacheChange, ObjectCache};
use crate::queue::SchedulingQueue;
use crate::time::UnixMillis;
use crate::txn;

/// The time from a change to its forecast. Most tasks are placed sooner.
const FORECAST_DELAY: Span = Span::from_ms(300);

/// The interval between the parts of one forecast.
const STEP_INTERVAL: Span = Span::from_ms(100);

/// The shortest pause between forecasts. Each agent and every ten tasks add a millisecond, since a
/// forecast begins with a copy of their accounts.
const FORECAST_INTERVAL: Span = Span::from_secs(1);

/// A start is written again only if it has moved by more than the remaining wait divided by this.
const TOLERANCE_DIVISOR: u64 = 50;

/// The expected starts of the first waiters.
#[derive(Debug, Default)]
pub(crate) struct ExpectedStarts {
    starts: BTreeMap<ObjectKey, PlannedStart>,
    forecast: Option<Box<StartForecast>>,
    /// When the last forecast is out of date.
    outdated_at: Option<UnixMillis>,
    /// No work is done before this time.
    paused_until: UnixMillis,
    /// Whether no forecast is made, because nothing reads it.
    pub is_disabled: bool,
}

impl ExpectedStarts {
    /// Notes a change of a task, unless it is the write of an explanation. Other changes cause a round.
    pub(crate) fn observe(&mut self, change: &CacheChange, now: UnixMillis) {
        let CacheChange::Task(delta) = change else {
            return;
        };
        let both = delta.old.as_ref().zip(delta.new.as_ref());
        if both.is_none_or(|(old, new)| old.explanation_hash == new.explanation_hash) {
            self.invalidate(now);
        }
        // Its next run, or a new task of its name, must not inherit the start.
        if delta.new.as_ref().is_none_or(|task| !task.is_pending()) {
            self.starts.remove(&delta.latest().key);
        }
    }

    /// Requests a new forecast.
    pub(crate) fn invalidate(&mut self, now: UnixMillis) {
        let due_at = now + FORECAST_DELAY;
        self.outdated_at = Some(self.outdated_at.map_or(due_at, |known| known.min(due_at)));
    }

    /// Returns when [`Self::update`] has work.
    pub(crate) fn next_wake(&self, queue: &SchedulingQueue) -> Option<UnixMillis> {
        if self.forecast.is_some() {
            return Some(self.paused_until);
        }
        let due_at = self.outdated_at?.max(self.paused_until);
        (!self.is_disabled && !queue.is_empty()).then_some(due_at)
    }

    /// Begins or continues a forecast, if that is due. Returns the tasks whose start has changed.
    pub(crate) fn update(
        &mut self,
        cache: &ObjectCache,
        allocator: &Allocator,
        queue: &SchedulingQueue,
        now: UnixMillis,
    ) -> Vec<ObjectKey> {
        self.outdated_at.take_if(|_| queue.is_empty());
        if self.next_wake(queue).is_none_or(|at| now < at) {
            return Vec::new();
        }
        if self.forecast.is_none() {
            self.forecast = StartForecast::begin(allocator, cache, queue, now).map(Box::new);
            // A task that fails to end in time changes no object.
            let first = self
                .forecast
                .as_ref()
                .and_then(|forecast| forecast.next_event());
            self.outdated_at = first.map(|at| at.max(now).saturating_add(LATE_END));
        }
        if self
            .forecast
            .as_mut()
            .is_some_and(|forecast| !forecast.resume(cache))
        {
            self.paused_until = now + STEP_INTERVAL;
            return Vec::new();
        }
        let done = self.forecast.take();
        let took = done.as_ref().map_or(Span::ZERO, |forecast| {
            now.saturating_since(forecast.began_at)
        });
        let size = (cache.agents.len() + cache.tasks.len() / 10) as u64;
        self.paused_until = now + FORECAST_INTERVAL.max(Span::from_ms(size) + took * 2);
        self.replace(
            done.map(|forecast| forecast.starts).unwrap_or_default(),
            now,
        )
    }

    fn replace(
        &mut self,
        starts: BTreeMap<ObjectKey, PlannedStart>,
        now: UnixMillis,
    ) -> Vec<ObjectKey> {
        let mut before = std::mem::replace(&mut self.starts, starts);
        let mut changed = Vec::new();
        for (task, new) in &mut self.starts {
            match before.remove(task).filter(|old| is_close(old, new, now)) {
                Some(old) => *new = old,
                None => changed.push(task.clone()),
            }
        }
        changed.extend(before.into_keys());
        changed
    }

    /// Whether the task has an expected start.
    pub(super) fn contains(&self, task: &ObjectKey) -> bool {
        self.starts.contains_key(task)
    }

    /// Returns the explanation of the task's class with the task's own start, if it has one.
    pub(super) fn add_to(&self, task: &ObjectKey, shared: &Explanation) -> Option<Explanation> {
        let planned = self.starts.get(task)?;
        Some(Explanation {
            earliest_start: Some(txn::format_time(planned.start)),
            planned: Some(PlannedRun {
                agent: planned.agent.to_string(),
                end: planned.end.map(txn::format_time),
            }),
            ..shared.clone()
        })
    }
}

fn is_close(old: &PlannedStart, new: &PlannedStart, now: UnixMillis) -> bool {
    let length = |start: &PlannedStart| start.end.map(|end| end - start.start);
    let tolerance = new.start.saturating_since(now) / TOLERANCE_DIVISOR;
    old.agent == new.agent
        && length(old) == length(new)
        && old.start.abs_diff(new.start) <= tolerance
}
