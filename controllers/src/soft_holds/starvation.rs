//! `StarvationHolds`: holds capacity for a task or gang that has waited long, as it frees up.
//! Otherwise smaller tasks would take each piece, and the large one would never fit.
//!
//! A hold does not apply to
//! - a task that ends before the starved unit is expected to start (EASY backfilling). If it does
//!   not, it is evicted for the unit,
//! - a task that has a known end or can be evicted, while the unit's start is unknown,
//! - a task that is ahead of it in the same queue, or that may preempt it,
//! - a framework that is served before it, so that a hold does not override fair shares. Once the
//!   unit is *overdue*, this exception ends for tasks of at most half its size.
//!
//! Pilots end within seconds while others wait, but one at a time, and their arrays replace each. So a
//! unit that is larger than they are gets a short *early* hold, if only pilots are in its way.

mod bypass;
mod plan;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::explain::LATE_END;
use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use self::plan::HoldPlanner;
use super::runs::ExpectedRuns;
use crate::count_limits::blocking_quota;
use crate::fairness::{Contender, Shares};
use crate::ledger::{Ledger, SoftHoldOwner, StarvedId};
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::time::UnixMillis;

/// How long a unit waits before capacity is held for it. A pool's ageing period can shorten it.
const STARVED_AFTER: Span = Span::from_mins(10);

/// An early hold starts after this wait, in which most units start anyway.
const EARLY_HOLD_START: Span = Span::from_secs(2);

/// It ends after this wait. Pilots that still run then have long indexes, and capacity would stay idle.
const EARLY_HOLD_END: Span = Span::from_secs(20);

/// A unit is overdue once no task of its class has started for this many times as long.
const OVERDUE_FACTOR: u64 = 6;

/// After this many times as long, which is a day, a unit also gets a hold behind a smaller one of its
/// framework. On the HPC2N trace, such holds lengthen the mean wait if they come sooner.
const QUEUED_HOLD_FACTOR: u64 = 144;

/// While a unit's start is unknown, tasks of this length may backfill, or of the length of its wait so far.
/// So they delay it by a day, or at most double its wait.
const BACKFILL_RUN: Span = Span::from_hours(24);

/// Maximum number of units with holds. Held capacity is idle, so the others wait their turn.
const UNITS_MAX: usize = 4;

/// Number of classes examined per framework. The first ones may never fit.
const CLASSES_MAX: usize = 8;

/// Maximum number of units that one plan considers, the longest without progress first.
const CANDIDATES_MAX: usize = 32;

/// Interval between plans. Each agent and framework adds a millisecond, since a plan may visit all.
const PLAN_INTERVAL: Span = Span::from_secs(1);

/// A waiting unit for which capacity is held.
#[derive(Clone, Debug)]
pub(crate) struct StarvedUnit {
    /// Its framework and pool.
    pub contender: Contender,
    /// Its tasks.
    pub unit: SchedulingUnit,
    /// The scalars that it requests.
    total: Resources,
    is_overdue: bool,
    /// The end of its hold, if that is an early one.
    early_until: Option<UnixMillis>,
    /// Whether it may have a hold behind another unit of its framework.
    may_follow: bool,
    /// The wait after which shorter units of its framework no longer backfill before a unit.
    pub long_wait: Span,
    /// See [`StarvedId::rank`].
    rank: usize,
    /// The agents that hold capacity for it. Empty while only its pool's limit is held.
    pub agents: Vec<ObjectName>,
    /// When it is expected to start, if that is known.
    pub start: Option<UnixMillis>,
    /// Otherwise, the length of the longest task that may backfill.
    pub backfill_duration: Span,
    /// While nothing has to end for it: from when its start counts as unknown, if it still waits.
    stuck_at: Option<UnixMillis>,
}

impl StarvedUnit {
    /// Returns the owner of its holds.
    pub(crate) fn id(&self) -> StarvedId {
        StarvedId {
            framework: self.contender.framework.clone(),
            rank: self.rank,
        }
    }

    /// Returns when its holds may admit further tasks, although nothing has changed.
    fn review_at(&self, now: UnixMillis) -> UnixMillis {
        match self.start {
            Some(start) => self.stuck_at.unwrap_or(start.saturating_add(LATE_END)),
            None => now + self.backfill_duration / 4,
        }
    }

    /// Returns the unit's first task.
    pub(crate) fn task(&self) -> Option<&ObjectKey> {
        self.unit.tasks.first().map(|task| &task.key)
    }
}

/// A unit that may get a hold.
struct WaitingUnit<'a> {
    framework: &'a CachedFramework,
    unit: SchedulingUnit,
    overdue_at: UnixMillis,
    /// The starvation time of its pool.
    wait: Span,
}

/// The starved units, in the order in which they are served.
#[derive(Clone, Debug, Default)]
pub(crate) struct StarvationHolds {
    units: Vec<StarvedUnit>,
    /// For each pool, the task that last started while overdue. No other unit of the pool is
    /// overdue while it runs, which bounds what a pool gets beyond its share.
    overdue_runs: BTreeMap<ObjectName, Arc<CachedTask>>,
    next_plan: UnixMillis,
    /// The time to which a placed unit brings the next plan forward.
    earliest_plan: UnixMillis,
    /// When a unit may have waited long enough for a hold.
    due_at: Option<UnixMillis>,
    /// Whether a plan has changed who has holds, or where.
    has_changed: bool,
    /// The number of agents and tasks that plans have examined.
    pub work: usize,
}

impl StarvationHolds {
    /// Returns the units that have holds.
    pub(crate) fn units(&self) -> &[StarvedUnit] {
        &self.units
    }

    /// Returns the framework's first unit that has holds, if any.
    pub(crate) fn unit_of(&self, framework: &ObjectKey) -> Option<&StarvedUnit> {
        self.units
            .iter()
            .find(|starved| starved.contender.framework == *framework)
    }

    /// Returns the unit of this class that has holds, if any.
    pub(crate) fn unit_in(&self, framework: &ObjectKey, class: &TaskClass) -> Option<&StarvedUnit> {
        let mut units = self.units.iter();
        units.find(|starved| {
            starved.contender.framework == *framework && starved.unit.class == *class
        })
    }

    /// Returns when a round is needed to plan the holds, even if nothing changes.
    pub(crate) const fn next_wake(&self) -> Option<UnixMillis> {
        self.due_at
    }

    /// Whether that time has come. It is then cleared.
    pub(crate) fn take_due(&mut self, now: UnixMillis) -> bool {
        self.due_at.take_if(|at| *at <= now).is_some()
    }

    /// Whether the holds have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Whether the holds are outdated, or one of the units has left the queue. If not, notes when to
    /// look again.
    pub(crate) fn needs_plan(&mut self, queue: &SchedulingQueue, now: UnixMillis) -> bool {
        let is_queued = |starved: &StarvedUnit| {
            let position = starved.task().and_then(|task| queue.position(task));
            matches!(position, Some(QueuePosition::Queued { class, .. }) if *class == starved.unit.class)
                && queue
                    .demand(&starved.contender.framework, &starved.unit.class)
                    .count()
                    > 0
        };
        if now < self.next_plan && self.units.iter().all(is_queued) {
            self.due_at = (!queue.is_empty()).then_some(self.next_plan);
            return false;
        }
        true
    }

    /// Plans the holds again. Returns whether earlier holds were replaced.
    pub(crate) fn plan(
        &mut self,
        runs: &ExpectedRuns<'_>,
        shares: &Shares,
        queue: &SchedulingQueue,
        ledger: &mut Ledger,
    ) -> bool {
        let ExpectedRuns { cache, now, .. } = *runs;
        let size = (cache.agents.len() + cache.frameworks.len()) as u64;
        self.next_plan = now + PLAN_INTERVAL + Span::from_ms(size);
        self.earliest_plan = now + Span::from_ms(size / 10);
        let before = std::mem::take(&mut self.units);
        before.iter().for_each(|starved| release(ledger, starved));
        self.overdue_runs.retain(|_, run| {
            let current = cache.tasks.get(&run.key);
            current.is_some_and(|current| {
                current.meta.uid == run.meta.uid
                    && current.attempt == run.attempt
                    && !current.state.is_terminal()
            })
        });
        let candidates = self.candidates(cache, shares, queue, now);
        let mut planner = HoldPlanner {
            runs,
            shares,
            ledger,
            before: &before,
            work: &mut self.work,
        };
        self.units = planner.hold_for(candidates);
        let reviews = self.units.iter().map(|starved| starved.review_at(now));
        self.due_at = reviews.chain(self.due_at).min();
        let same = |(a, b): (&StarvedUnit, &StarvedUnit)| {
            a.task() == b.task() && a.agents == b.agents && a.start.is_some() == b.start.is_some()
        };
        self.has_changed |=
            before.len() != self.units.len() || !before.iter().zip(&self.units).all(same);
        !before.is_empty()
    }

    /// Returns the units that have waited long enough, and notes when the next one will have. Those of one
    /// framework are in queue order.
    fn candidates(
        &mut self,
        cache: &ObjectCache,
        shares: &Shares,
        queue: &SchedulingQueue,
        now: UnixMillis,
    ) -> Vec<StarvedUnit> {
        let mut found = Vec::new();
        let pilot_sizes = LazyCell::new(|| cache.pilot_sizes());
        self.due_at = None;
        for key in queue.frameworks() {
            let framework = cache.queued_framework(key);
            let Some((framework, pool)) =
                framework.and_then(|of| Some((of, cache.scheduling_pool(of)?)))
            else {
                continue;
            };
            let ageing = pool.ageing.filter(|ageing| *ageing > Span::ZERO);
            let wait = ageing.map_or(STARVED_AFTER, |ageing| ageing.min(STARVED_AFTER));
            let mut progress_at = UnixMillis::EPOCH;
            for (class, since) in queue.first_classes(key, CLASSES_MAX) {
                let Some(unit) = queue.peek_unit(cache, key, class) else {
                    continue;
                };
                // No capacity would help it.
                if blocking_quota(cache, &unit.tasks).is_some() {
                    continue;
                }
                let due_at = unit.wait_start().saturating_add(wait);
                let waiting = WaitingUnit {
                    framework,
                    unit,
                    overdue_at: since + wait * OVERDUE_FACTOR,
                    wait,
                };
                if due_at <= now {
                    progress_at = progress_at.max(since);
                    found.push((progress_at, waiting));
                    continue;
                }
                self.due_at = self.due_at.into_iter().chain([due_at]).min();
                // It needs no timer, because the end of each pilot starts a round.
                if (EARLY_HOLD_START..EARLY_HOLD_END).contains(&(now - waiting.unit.wait_start()))
                    && framework.scheduler == Scheduler::Builtin
                    && pilot_sizes
                        .iter()
                        .any(|size| !size.contains(&waiting.unit.total()))
                {
                    found.push((UnixMillis::NEVER, waiting));
                }
            }
        }
        found.sort_by_key(|(progress_at, ..)| *progress_at);
        found
            .into_iter()
            .map(|(_, waiting)| waiting)
            .filter_map(|waiting| self.candidate(cache, shares, queue, waiting, now))
            .take(CANDIDATES_MAX)
            .collect()
    }

    /// Returns `None` if the unit can never start.
    fn candidate(
        &self,
        cache: &ObjectCache,
        shares: &Shares,
        queue: &SchedulingQueue,
        waiting: WaitingUnit<'_>,
        now: UnixMillis,
    ) -> Option<StarvedUnit> {
        let WaitingUnit {
            framework,
            unit,
            overdue_at,
            wait,
        } = waiting;
        let waited = now - unit.wait_start();
        let total = unit.total();
        let all = shares.total();
        let pools = SchedulingQueue::candidate_pools(cache, shares, all, framework, &unit);
        let pool = pools.first().filter(|pool| {
            all.contains(&total) && !shares.is_capped_below(pool, unit.running_count())
        })?;
        // Which of an external framework's tasks started while overdue is not known.
        let is_bounded = framework.scheduler == Scheduler::Builtin
            || shares.framework_allocation(&framework.key).is_zero();
        Some(StarvedUnit {
            contender: queue.contender(shares, &framework.key, pool, &unit),
            is_overdue: overdue_at <= now
                && waited >= wait
                && is_bounded
                && !self.overdue_runs.contains_key(pool),
            early_until: (waited < wait).then(|| unit.wait_start() + EARLY_HOLD_END),
            unit,
            total,
            agents: Vec::new(),
            start: None,
            stuck_at: None,
            backfill_duration: waited.max(BACKFILL_RUN),
            may_follow: framework.scheduler == Scheduler::Builtin
                && waited >= wait * QUEUED_HOLD_FACTOR,
            rank: 0,
            long_wait: wait * QUEUED_HOLD_FACTOR,
        })
    }

    /// Releases the holds of a unit that was just placed, if it has any.
    pub(crate) fn on_placed(&mut self, ledger: &mut Ledger, unit: &SchedulingUnit) {
        let Some(first) = unit.tasks.first() else {
            return;
        };
        for starved in self
            .units
            .extract_if(.., |starved| starved.task() == Some(&first.key))
        {
            release(ledger, &starved);
            if starved.is_overdue {
                self.overdue_runs
                    .insert(starved.contender.pool, Arc::clone(first));
            }
            self.next_plan = self.earliest_plan;
        }
    }

    /// Notes the end of a run in a forecast, which the cache does not show.
    pub(crate) fn on_ended(&mut self, task: &ObjectKey) {
        self.overdue_runs.retain(|_, run| run.key != *task);
    }
}

fn release(ledger: &mut Ledger, starved: &StarvedUnit) {
    let owner = SoftHoldOwner::Starved(starved.id());
    for agent in &starved.agents {
        ledger.set_soft_hold(agent, &owner, None);
    }
}
