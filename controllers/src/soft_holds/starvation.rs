//! `StarvationHolds`: holds capacity for a task or gang that has waited long, as it frees up.
//! Otherwise smaller tasks would take each piece, and the large one would never fit.
//!
//! A hold does not apply to
//! - a task that ends before the starved unit is expected to start (EASY backfilling). If it does
//!   not, it is evicted for the unit,
//! - a task that is ahead of it in the same queue, or that may preempt it,
//! - a framework that is served before it, so that a hold does not override fair shares. Once the
//!   unit is *overdue*, this exception ends for tasks of at most half its size.

mod bypass;

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::kinds::Scheduler;
use manifests::resources::Resources;

use super::forecast::{Forecast, ForecastInput, StartEstimate};
use crate::fairness::{Contender, Shares};
use crate::ledger::{Ledger, SoftHold, SoftHoldOwner};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::HoldBypass;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit};

/// How long a unit waits before capacity is held for it. A pool's ageing period can shorten it.
const STARVATION_MS: u64 = 600_000;

/// A unit is overdue once no task of its class has started for this many times as long.
const OVERDUE_FACTOR: u64 = 6;

/// Maximum number of units with holds. Held capacity is idle, so the others wait their turn.
const UNITS_MAX: usize = 4;

/// Number of classes examined per framework. The first ones may never fit.
const CLASSES_MAX: usize = 8;

/// Maximum number of units that one plan considers, the longest without progress first.
const CANDIDATES_MAX: usize = 32;

/// Interval between plans. Each agent and framework adds a millisecond, since a plan may visit all.
const PLAN_INTERVAL_MS: u64 = 1_000;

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
    /// The agents that hold capacity for it. Empty while only its pool's limit is held.
    pub agents: Vec<ObjectName>,
    /// When it is expected to start, if that is known.
    pub start_ms: Option<u64>,
}

impl StarvedUnit {
    /// Returns the unit's first task.
    pub(crate) fn task(&self) -> Option<&ObjectKey> {
        self.unit.tasks.first().map(|task| &task.key)
    }
}

/// The starved units, in the order in which they are served.
#[derive(Debug, Default)]
pub(crate) struct StarvationHolds {
    units: Vec<StarvedUnit>,
    /// For each pool, the task that last started while overdue. No other unit of the pool is
    /// overdue while it runs, which bounds what a pool gets beyond its share.
    overdue_runs: BTreeMap<ObjectName, Arc<CachedTask>>,
    next_plan_ms: u64,
    /// The time to which a placed unit brings the next plan forward.
    earliest_plan_ms: u64,
    /// When a unit may have waited long enough for a hold.
    due_ms: Option<u64>,
    /// Whether a plan has changed who has holds, or where.
    has_changed: bool,
}

impl StarvationHolds {
    /// Returns the units that have holds.
    pub(crate) fn units(&self) -> &[StarvedUnit] {
        &self.units
    }

    /// Returns the framework's unit that has holds, if any.
    pub(crate) fn unit_of(&self, framework: &ObjectKey) -> Option<&StarvedUnit> {
        self.units
            .iter()
            .find(|starved| starved.contender.framework == *framework)
    }

    /// Returns when a round is needed to plan the holds, even if nothing changes.
    pub(crate) const fn next_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// Whether that time has come. It is then cleared.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> bool {
        self.due_ms.take_if(|at_ms| *at_ms <= now_ms).is_some()
    }

    /// Whether the holds have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Plans the holds again if that is due, or if one of the units has left the queue. Returns
    /// whether earlier holds were replaced.
    pub(crate) fn update(
        &mut self,
        cache: &ObjectCache,
        shares: &Shares,
        queue: &SchedulingQueue,
        ledger: &mut Ledger,
        now_ms: u64,
    ) -> bool {
        let is_queued = |starved: &StarvedUnit| {
            let position = starved.task().and_then(|task| queue.position(task));
            matches!(position, Some(QueuePosition::Queued { class, .. }) if *class == starved.unit.class)
                && queue
                    .demand(&starved.contender.framework, &starved.unit.class)
                    .count()
                    > 0
        };
        if now_ms < self.next_plan_ms && self.units.iter().all(is_queued) {
            self.due_ms = (!queue.is_empty()).then_some(self.next_plan_ms);
            return false;
        }
        let size = (cache.agents.len() + cache.frameworks.len()) as u64;
        self.next_plan_ms = now_ms + PLAN_INTERVAL_MS + size;
        self.earliest_plan_ms = now_ms + size / 10;
        let before = std::mem::take(&mut self.units);
        before.iter().for_each(|starved| release(ledger, starved));
        self.overdue_runs.retain(|_, run| {
            let now = cache.tasks.get(&run.key);
            now.is_some_and(|now| {
                now.meta.uid == run.meta.uid
                    && now.attempt == run.attempt
                    && !now.state.is_terminal()
            })
        });
        let mut candidates = self.candidates(cache, shares, queue, now_ms);
        while self.units.len() < UNITS_MAX
            && let Some(mut starved) = take_first(&mut candidates, shares)
        {
            let known = before.iter().find(|known| known.task() == starved.task());
            if let Some(forecast) = plan(cache, ledger, shares, &starved, known, now_ms) {
                candidates.retain(|other| other.contender.framework != starved.contender.framework);
                hold(ledger, &mut starved, forecast);
                self.units.push(starved);
            }
        }
        let same =
            |(a, b): (&StarvedUnit, &StarvedUnit)| a.task() == b.task() && a.agents == b.agents;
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
        now_ms: u64,
    ) -> Vec<StarvedUnit> {
        let mut found = Vec::new();
        self.due_ms = None;
        for key in queue.frameworks() {
            let framework = cache.queued_framework(key);
            let Some((framework, pool)) =
                framework.and_then(|of| Some((of, cache.scheduling_pool(of)?)))
            else {
                continue;
            };
            let ageing_ms = pool.ageing_ms.filter(|ms| *ms > 0);
            let wait_ms = ageing_ms.map_or(STARVATION_MS, |ms| ms.min(STARVATION_MS));
            let mut progress_ms = 0;
            for (class, since_ms) in queue.first_classes(key, CLASSES_MAX) {
                let Some(unit) = queue.peek_unit(cache, key, class) else {
                    continue;
                };
                let starts = unit.tasks.iter().map(|task| task.wait_start_ms());
                let due_ms = starts.min().unwrap_or(0).saturating_add(wait_ms);
                if now_ms < due_ms {
                    self.due_ms = self.due_ms.into_iter().chain([due_ms]).min();
                    continue;
                }
                progress_ms = progress_ms.max(since_ms);
                let overdue_ms = since_ms + OVERDUE_FACTOR * wait_ms;
                found.push((progress_ms, framework, unit, overdue_ms));
            }
        }
        found.sort_by_key(|(progress_ms, ..)| *progress_ms);
        let candidates = found
            .into_iter()
            .filter_map(|(_, framework, unit, overdue_ms)| {
                let total = unit.total();
                let pools = SchedulingQueue::candidate_pools(
                    cache,
                    shares,
                    shares.total(),
                    framework,
                    &unit,
                );
                let pool = pools.first().filter(|pool| {
                    shares.total().contains(&total)
                        && !shares.is_capped_below(pool, unit.running_count())
                })?;
                // Which of an external framework's tasks started while overdue is not known.
                let is_bounded = framework.scheduler == Scheduler::Builtin
                    || shares.framework_allocation(&framework.key).is_zero();
                Some(StarvedUnit {
                    contender: queue.contender(shares, &framework.key, pool, &unit),
                    is_overdue: overdue_ms <= now_ms
                        && is_bounded
                        && !self.overdue_runs.contains_key(pool),
                    unit,
                    total,
                    agents: Vec::new(),
                    start_ms: None,
                })
            });
        candidates.take(CANDIDATES_MAX).collect()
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
            self.next_plan_ms = self.earliest_plan_ms;
        }
    }
}

/// Removes the candidate that is served first.
fn take_first(candidates: &mut Vec<StarvedUnit>, shares: &Shares) -> Option<StarvedUnit> {
    let all = candidates.iter().enumerate();
    let (first, _) = all.reduce(|best, other| {
        let (ours, theirs) = (&other.1.contender, &best.1.contender);
        let is_first = ours.framework != theirs.framework
            && if other.1.is_overdue == best.1.is_overdue {
                shares.precedence(ours, theirs).is_some()
            } else {
                other.1.is_overdue
            };
        if is_first { other } else { best }
    })?;
    Some(candidates.remove(first))
}

/// Chooses the agents to hold. The `known` ones are kept unless others are at least twice as quick,
/// since moving a hold gives up the capacity that it has collected.
fn plan(
    cache: &ObjectCache,
    ledger: &Ledger,
    shares: &Shares,
    starved: &StarvedUnit,
    known: Option<&StarvedUnit>,
    now_ms: u64,
) -> Option<Forecast> {
    let members = starved.unit.members(ledger.total())?;
    let (pool, unit) = (&starved.contender.pool, &starved.unit);
    let bypass = HoldBypass {
        leaves_ms: unit.leaves_ms(cache.run_time_of(pool), true, now_ms),
        ..HoldBypass::default()
    };
    let input = ForecastInput {
        cache,
        ledger,
        shares,
        pool: cache.pools.get(pool)?,
        members: &members,
        bypass: &bypass,
        awaits_bookings: false,
        now_ms,
    };
    let wait_ms = |forecast: &Forecast| forecast.start.ms().saturating_sub(now_ms);
    let kept = known.and_then(|known| input.earliest_on(known.agents.iter(), &mut 0));
    let mut best = match (kept, input.earliest(&mut 0)) {
        (Some(kept), Some(new)) if wait_ms(&new) < wait_ms(&kept) / 2 => new,
        (kept, new) => kept.or(new)?,
    };
    best.is_limited |= shares.exceeded_cap(pool, unit.running_count()).is_some();
    (!matches!(best.start, StartEstimate::AfterService(_))).then_some(best)
}

fn hold(ledger: &mut Ledger, starved: &mut StarvedUnit, forecast: Forecast) {
    starved.start_ms = forecast.start.known_ms();
    // Other pools may use the agents for as long as the unit waits for its own pool's limit.
    if forecast.is_limited {
        return;
    }
    let owner = SoftHoldOwner::Starved(starved.contender.framework.clone());
    for (agent, resources) in forecast.agents {
        let hold = SoftHold {
            owner: owner.clone(),
            pool: starved.contender.pool.clone(),
            resources,
            backfill_until_ms: starved.start_ms,
        };
        ledger.set_soft_hold(&agent, &owner, Some(hold));
        starved.agents.push(agent);
    }
}

fn release(ledger: &mut Ledger, starved: &StarvedUnit) {
    let owner = SoftHoldOwner::Starved(starved.contender.framework.clone());
    for agent in &starved.agents {
        ledger.set_soft_hold(agent, &owner, None);
    }
}
