//! `StartForecast`: when and where the first waiters will start, if runs take as long as they declare
//! and nothing else arrives.
//!
//! It has no rules of its own. It runs the rounds of a copy of the allocator in virtual time, so order,
//! shares, limits, holds and backfill apply as they will in the cluster. A task without a known end
//! keeps running. Nothing is preempted, except a job that has entered a hold without time to finish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::duration::Span;

use super::Allocator;
use crate::ledger::ChargeOwner;
use crate::model::{CachedReservation, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::queue::{QueueFront, SchedulingQueue};
use crate::soft_holds::StartEstimate;
use crate::time::UnixMillis;

/// The number of tasks and agents that one call examines, besides the rest of its last round.
const STEP_WORK_MAX: usize = 4_000;

/// The same for a whole forecast. The waiters that have not started by then get no start.
const WORK_MAX: usize = 400_000;

/// In a large cluster, thousands of tasks may end before a large one fits, and a round for each
/// would use up [`WORK_MAX`]. So once half of that is spent, each step in time is at least the
/// virtual time so far divided by this. Later starts are then less exact.
const COARSE_STEP_DIVISOR: u64 = 25;

/// How far a forecast looks ahead. A task may declare a duration that would overflow the clock.
const HORIZON: Span = Span::from_hours(366 * 24);

/// The forecast for one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedStart {
    pub agent: ObjectName,
    pub start: UnixMillis,
    pub end: Option<UnixMillis>,
}

/// What the copy of the allocator records instead of writing it.
#[derive(Debug, Default)]
pub(super) struct ForecastRecord {
    /// The tasks that the last round has placed.
    pub(super) placed: Vec<Arc<CachedTask>>,
    /// The tasks that have started or ended in the forecast.
    pub(super) superseded: BTreeSet<ObjectKey>,
}

/// A change of capacity at a known time.
#[derive(Debug)]
enum ForecastEvent {
    TaskEnds(Arc<CachedTask>),
    /// The run of a pending binding ends.
    BindingEnds(ObjectKey),
    ReservationStarts(Arc<CachedReservation>),
    ReservationEnds(Arc<CachedReservation>),
}

/// A forecast in progress.
#[derive(Debug)]
pub(crate) struct StartForecast {
    allocator: Allocator,
    front: QueueFront,
    /// By time, and then in the order in which they were added.
    events: BTreeMap<(UnixMillis, usize), ForecastEvent>,
    event_count: usize,
    /// The jobs in held capacity that cannot finish in time, and from when the holder may evict them.
    evictable: Vec<(UnixMillis, ObjectKey)>,
    /// The real time at which the state was copied.
    pub began_at: UnixMillis,
    work: usize,
    /// The result so far.
    pub starts: BTreeMap<ObjectKey, PlannedStart>,
}

impl StartForecast {
    /// Copies the state. Returns `None` if nothing has a known end, so that no start is known either.
    pub(crate) fn begin(
        allocator: &Allocator,
        cache: &ObjectCache,
        queue: &SchedulingQueue,
        now: UnixMillis,
    ) -> Option<Self> {
        let events = known_events(cache, now);
        if events.is_empty() {
            return None;
        }
        let mut forecast = Self {
            allocator: copy_for_forecast(allocator),
            front: QueueFront::of(queue, cache, allocator.shares(), now),
            event_count: events.len(),
            events,
            evictable: Vec::new(),
            began_at: now,
            work: 0,
            starts: BTreeMap::new(),
        };
        forecast.allocator.set_time(now);
        for (task, _) in allocator.pending_bindings.iter() {
            forecast.start_run(cache, task);
        }
        Some(forecast)
    }

    /// Returns the time of the next change that it counts on.
    pub(crate) fn next_event(&self) -> Option<UnixMillis> {
        self.events.keys().next().map(|(at, _)| *at)
    }

    /// Does a bounded part of the work. Returns whether the forecast is complete.
    pub(crate) fn resume(&mut self, cache: &ObjectCache) -> bool {
        let pause_at = self.work + STEP_WORK_MAX;
        while self.work < pause_at {
            let now = self.allocator.now;
            self.work += 1;
            if let Some(due) = self
                .events
                .first_entry()
                .filter(|event| event.key().0 <= now)
            {
                let event = due.remove();
                self.apply_event(cache, &event);
                continue;
            }
            let has_changed = self.run_round(cache) || self.evict_for_holder(cache);
            match self.next_round(has_changed) {
                Some(next_at) if !self.front.is_exhausted() => self.allocator.set_time(next_at),
                Some(_) | None => return true,
            }
        }
        self.work >= WORK_MAX
    }

    /// Returns whether the round has placed anything.
    fn run_round(&mut self, cache: &ObjectCache) -> bool {
        let now = self.allocator.now;
        self.front.queue.unpark_due(cache, now);
        self.allocator.holds.starvation_mut().work = 0;
        self.allocator
            .run_round(cache, &mut self.front.queue, &[], now);
        self.work += self.front.task_count() + self.allocator.starvation().work;
        let placed = std::mem::take(&mut self.forecast_record().placed);
        for task in &placed {
            let planned = self.start_run(cache, &task.key);
            // A task that fits at once must be waiting for something that the copy lacks, such as its
            // scheduler. It takes its capacity, but no start is predicted for it.
            if now > self.began_at
                && let Some(start) = planned
            {
                self.starts.entry(task.key.clone()).or_insert(start);
            }
        }
        !placed.is_empty()
    }

    /// Evicts the newest job, with its gang, that keeps a holder from starting now. Returns whether there was one.
    fn evict_for_holder(&mut self, cache: &ObjectCache) -> bool {
        let allocator = &self.allocator;
        let is_due = |at: UnixMillis| at <= allocator.now;
        let is_in_the_way = |task: &ObjectKey| {
            allocator.pending_bindings.get(task).is_some_and(|binding| {
                let account = allocator.accounts.ledger.account(&binding.target.agent);
                let mut holds = account.soft_holds().iter();
                holds.any(|hold| hold.backfill_until.is_some_and(is_due))
            })
        };
        let mut candidates = self.evictable.iter().rev();
        let Some((_, first)) = candidates.find(|(at, task)| is_due(*at) && is_in_the_way(task))
        else {
            return false;
        };

        let group_of = |task: &ObjectKey| cache.queued_task(task)?.group.as_ref();
        let group = group_of(first);
        let all = self.evictable.iter().map(|(_, task)| task);
        let victims =
            all.filter(|task| *task == first || group.is_some() && group_of(task) == group);
        for victim in Vec::from_iter(victims.cloned()) {
            self.events.retain(
                |_, event| !matches!(event, ForecastEvent::BindingEnds(task) if *task == victim),
            );
            self.apply_event(cache, &ForecastEvent::BindingEnds(victim.clone()));
            self.front.requeue(cache, &victim, self.allocator.now);
        }
        true
    }

    /// Returns the virtual time of the next round, or `None` if nothing more happens within the
    /// horizon.
    fn next_round(&self, has_changed: bool) -> Option<UnixMillis> {
        let now = self.allocator.now;
        // In the cluster, too, a round follows when the bindings are confirmed.
        if has_changed {
            return Some(now);
        }
        let plan_at = self
            .allocator
            .starvation()
            .next_wake()
            .unwrap_or(UnixMillis::NEVER);
        let step = if self.work > WORK_MAX / 2 {
            (now - self.began_at) / COARSE_STEP_DIVISOR
        } else {
            Span::ZERO
        };
        let next_at = self.next_event()?.min(plan_at).max(now + step);
        (next_at - self.began_at <= HORIZON).then_some(next_at)
    }

    fn forecast_record(&mut self) -> &mut ForecastRecord {
        self.allocator.forecast.get_or_insert_default()
    }

    fn apply_event(&mut self, cache: &ObjectCache, event: &ForecastEvent) {
        let allocator = &mut self.allocator;
        allocator.mark_freed();
        match event {
            ForecastEvent::TaskEnds(task) => {
                let old = Some(Arc::clone(task));
                allocator.observe_task(cache, &ObjectDelta { old, new: None });
                allocator.holds.starvation_mut().on_ended(&task.key);
                self.forecast_record().superseded.insert(task.key.clone());
            }
            ForecastEvent::BindingEnds(task) => {
                if let Some(binding) = allocator
                    .pending_bindings
                    .forget(&mut allocator.accounts, task)
                {
                    allocator
                        .accounts
                        .ledger
                        .record_task_end(&binding.target.agent, &binding.amount);
                }
                allocator.holds.starvation_mut().on_ended(task);
                self.evictable.retain(|(_, key)| key != task);
            }
            ForecastEvent::ReservationStarts(reservation) => {
                for agent in reservation.booked_agents().map(ObjectName::from) {
                    let held = cache.hold_on(reservation, &agent);
                    allocator
                        .accounts
                        .ledger
                        .set_booking(&agent, &reservation.key, None);
                    allocator
                        .accounts
                        .ledger
                        .set_hold(&agent, &reservation.key, Some(held));
                }
            }
            ForecastEvent::ReservationEnds(reservation) => {
                for agent in reservation.all_agents().map(ObjectName::from) {
                    allocator
                        .accounts
                        .ledger
                        .set_hold(&agent, &reservation.key, None);
                }
            }
        }
    }

    /// Schedules the end of a task that has a pending binding.
    fn start_run(&mut self, cache: &ObjectCache, task: &ObjectKey) -> Option<PlannedStart> {
        let start = self.allocator.now;
        self.forecast_record().superseded.insert(task.clone());
        let binding = self.allocator.pending_bindings.get(task)?;
        let mut end = binding.expected_run(cache, task, start)?.end.known_at();
        if let Some(at) = binding.evictable_at(cache, task) {
            self.evictable.push((at, task.clone()));
            end = binding.declared_end(cache, task);
        }
        if let Some(end) = end {
            let event = ForecastEvent::BindingEnds(task.clone());
            self.events.insert((end, self.event_count), event);
            self.event_count += 1;
        }
        Some(PlannedStart {
            agent: binding.target.agent.clone(),
            start,
            end,
        })
    }
}

/// Returns the known ends of running tasks, and the starts and ends of reservations.
fn known_events(
    cache: &ObjectCache,
    now: UnixMillis,
) -> BTreeMap<(UnixMillis, usize), ForecastEvent> {
    let running = cache.tasks.iter().filter(|task| task.is_active());
    let ends = running.filter_map(|task| {
        let end = StartEstimate::of(task, now).known_at()?;
        // Only starts after `now` are reported. A task that is late has not ended yet, so put its
        // end just after `now`. Otherwise the task that waits for it would get no start.
        let is_leaving = task.is_stopping_promptly() || task.has_overrun(now);
        let end = if is_leaving {
            end
        } else {
            end.max(now + Span::from_ms(1))
        };
        Some((end, ForecastEvent::TaskEnds(Arc::clone(task))))
    });
    let reservations = cache.reservations.iter().flat_map(|reservation| {
        let start = reservation
            .booked_agents()
            .next()
            .and(reservation.starts_at);
        let start = start.map(|at| {
            (
                at,
                ForecastEvent::ReservationStarts(Arc::clone(reservation)),
            )
        });
        let end = reservation
            .expires_at
            .map(|at| (at, ForecastEvent::ReservationEnds(Arc::clone(reservation))));
        start.into_iter().chain(end)
    });
    let all = ends.chain(reservations).enumerate();
    all.map(|(index, (at, event))| ((at, index), event))
        .collect()
}

/// Returns a copy of what placement reads, in which offered resources are free.
fn copy_for_forecast(allocator: &Allocator) -> Allocator {
    let mut copy = Allocator {
        accounts: allocator.accounts.copy(),
        holds: allocator.holds.copy(),
        pending_bindings: allocator.pending_bindings.clone(),
        forecast: Some(ForecastRecord::default()),
        ..Allocator::default()
    };
    for offer in allocator
        .offers()
        .iter()
        .filter(|offer| !offer.charged.is_zero())
    {
        let owner = ChargeOwner::Offer(offer.key.clone());
        copy.accounts.release(
            &offer.target,
            &offer.charged_reserved,
            &owner,
            &offer.charged,
        );
    }
    copy
}
