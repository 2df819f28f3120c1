//! `ExpectedStarts`: the result of the last forecast, and when to make the next.

use std::collections::BTreeMap;

use manifests::explain::{Explanation, PlannedRun};

use crate::allocator::{Allocator, PlannedStart, StartForecast};
use crate::model::ObjectKey;
use crate::object_cache::{CacheChange, ObjectCache};
use crate::queue::SchedulingQueue;
use crate::soft_holds::LATE_END_MS;
use crate::txn;

/// The time from a change to its forecast. Most tasks are placed sooner.
const FORECAST_DELAY_MS: u64 = 300;

/// The interval between the parts of one forecast.
const STEP_INTERVAL_MS: u64 = 100;

/// The shortest pause between forecasts. Each agent and every ten tasks add a millisecond, since a
/// forecast begins with a copy of their accounts.
const FORECAST_INTERVAL_MS: u64 = 1_000;

/// A start is written again only if it has moved by more than the remaining wait divided by this.
const TOLERANCE_DIVISOR: u64 = 50;

/// The expected starts of the first waiters.
#[derive(Debug, Default)]
pub(crate) struct ExpectedStarts {
    starts: BTreeMap<ObjectKey, PlannedStart>,
    forecast: Option<Box<StartForecast>>,
    /// When the last forecast is out of date.
    outdated_ms: Option<u64>,
    /// No work is done before this time.
    paused_until_ms: u64,
    /// Whether no forecast is made, because nothing reads it.
    pub is_disabled: bool,
}

impl ExpectedStarts {
    /// Notes a change of a task, unless it is the write of an explanation. Other changes cause a round.
    pub(crate) fn observe(&mut self, change: &CacheChange, now_ms: u64) {
        let CacheChange::Task(delta) = change else {
            return;
        };
        let both = delta.old.as_ref().zip(delta.new.as_ref());
        if both.is_none_or(|(old, new)| old.explanation_hash == new.explanation_hash) {
            self.invalidate(now_ms);
        }
        // Its next run, or a new task of its name, must not inherit the start.
        if delta.new.as_ref().is_none_or(|task| !task.is_pending()) {
            self.starts.remove(&delta.latest().key);
        }
    }

    /// Requests a new forecast.
    pub(crate) fn invalidate(&mut self, now_ms: u64) {
        let due_ms = now_ms + FORECAST_DELAY_MS;
        self.outdated_ms = Some(self.outdated_ms.map_or(due_ms, |ms| ms.min(due_ms)));
    }

    /// Returns when [`Self::update`] has work.
    pub(crate) fn next_ms(&self, queue: &SchedulingQueue) -> Option<u64> {
        if self.forecast.is_some() {
            return Some(self.paused_until_ms);
        }
        let due_ms = self.outdated_ms?.max(self.paused_until_ms);
        (!self.is_disabled && !queue.is_empty()).then_some(due_ms)
    }

    /// Begins or continues a forecast, if that is due. Returns the tasks whose start has changed.
    pub(crate) fn update(
        &mut self,
        cache: &ObjectCache,
        allocator: &Allocator,
        queue: &SchedulingQueue,
        now_ms: u64,
    ) -> Vec<ObjectKey> {
        self.outdated_ms.take_if(|_| queue.is_empty());
        if self.next_ms(queue).is_none_or(|at_ms| now_ms < at_ms) {
            return Vec::new();
        }
        if self.forecast.is_none() {
            self.forecast = StartForecast::begin(allocator, cache, queue, now_ms).map(Box::new);
            // A task that fails to end in time changes no object.
            let first_ms = self
                .forecast
                .as_ref()
                .and_then(|forecast| forecast.next_event_ms());
            self.outdated_ms = first_ms.map(|ms| ms.max(now_ms).saturating_add(LATE_END_MS));
        }
        if self
            .forecast
            .as_mut()
            .is_some_and(|forecast| !forecast.resume(cache))
        {
            self.paused_until_ms = now_ms + STEP_INTERVAL_MS;
            return Vec::new();
        }
        let done = self.forecast.take();
        let took_ms = done
            .as_ref()
            .map_or(0, |forecast| now_ms.saturating_sub(forecast.began_ms));
        let size = (cache.agents.len() + cache.tasks.len() / 10) as u64;
        self.paused_until_ms = now_ms + FORECAST_INTERVAL_MS.max(size + 2 * took_ms);
        self.replace(
            done.map(|forecast| forecast.starts).unwrap_or_default(),
            now_ms,
        )
    }

    fn replace(
        &mut self,
        starts: BTreeMap<ObjectKey, PlannedStart>,
        now_ms: u64,
    ) -> Vec<ObjectKey> {
        let mut before = std::mem::replace(&mut self.starts, starts);
        let mut changed = Vec::new();
        for (task, new) in &mut self.starts {
            match before.remove(task).filter(|old| is_close(old, new, now_ms)) {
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
            earliest_start: Some(txn::format_time(planned.start_ms)),
            planned: Some(PlannedRun {
                agent: planned.agent.to_string(),
                end: planned.end_ms.map(txn::format_time),
            }),
            ..shared.clone()
        })
    }
}

fn is_close(old: &PlannedStart, new: &PlannedStart, now_ms: u64) -> bool {
    let length_ms = |start: &PlannedStart| start.end_ms.map(|ms| ms - start.start_ms);
    let tolerance_ms = new.start_ms.saturating_sub(now_ms) / TOLERANCE_DIVISOR;
    old.agent == new.agent
        && length_ms(old) == length_ms(new)
        && old.start_ms.abs_diff(new.start_ms) <= tolerance_ms
}
