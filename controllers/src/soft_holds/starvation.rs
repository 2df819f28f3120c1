//! `StarvationHolds`: holds capacity for a task or gang that has waited long, as it frees up.
//! Otherwise smaller tasks would take each piece, and the large one would never fit.
//!
//! A hold does not apply to
//! - a task that ends before the starved unit is expected to start (EASY backfilling),
//! - a task that is ahead of it in the same queue, or that may preempt it,
//! - a framework that is served before it, so that a hold does not override fair shares. Once the
//!   unit is *overdue*, this exception ends for tasks of at most half its size.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::kinds::{Preemption, Scheduler};
use manifests::resources::{Ratio, Resources};

use super::forecast::{Forecast, ForecastInput, StartEstimate};
use crate::fairness::{Contender, Precedence, Shares};
use crate::ledger::{Ledger, SoftHold, SoftHoldOwner, is_within};
use crate::model::{CachedPool, CachedTask, ObjectKey, ObjectName};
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
        };
        if now_ms < self.next_plan_ms && self.units.iter().all(is_queued) {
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

    /// Returns the units that have waited long enough. Those of one framework are in queue order.
    fn candidates(
        &self,
        cache: &ObjectCache,
        shares: &Shares,
        queue: &SchedulingQueue,
        now_ms: u64,
    ) -> Vec<StarvedUnit> {
        let mut found = Vec::new();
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
                let is_due =
                    |task: &Arc<CachedTask>| task.wait_start_ms().saturating_add(wait_ms) <= now_ms;
                if let Some(unit) = queue
                    .peek_unit(cache, key, class)
                    .filter(|unit| unit.tasks.iter().any(is_due))
                {
                    progress_ms = progress_ms.max(since_ms);
                    found.push((
                        progress_ms,
                        framework,
                        unit,
                        since_ms + OVERDUE_FACTOR * wait_ms,
                    ));
                }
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
                let pool = pools.first().filter(|_| shares.total().contains(&total))?;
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

    /// Returns the bypass with which the unit may backfill, and use a hold of its own.
    pub(crate) fn own_bypass(&self, unit: &SchedulingUnit, now_ms: u64) -> HoldBypass {
        let first = unit.tasks.first().map(|task| &task.key);
        let own = self.units.iter().filter(|starved| starved.task() == first);
        HoldBypass {
            guarantees: false,
            daemons: unit.tasks.iter().all(|task| task.is_daemon()),
            starved: own
                .map(|starved| starved.contender.framework.clone())
                .collect(),
            ends_ms: unit.ends_ms(now_ms),
        }
    }

    /// Like [`Self::own_bypass`], and also for the holds of the units that this one goes before.
    pub(crate) fn bypass(
        &self,
        shares: &Shares,
        queue: &SchedulingQueue,
        pool: &CachedPool,
        unit: &SchedulingUnit,
        now_ms: u64,
    ) -> HoldBypass {
        if unit.is_critical() {
            return HoldBypass {
                guarantees: true,
                ..self.full_bypass()
            };
        }
        let mut bypass = self.own_bypass(unit, now_ms);
        let Some(task) = unit.tasks.first().filter(|_| !self.units.is_empty()) else {
            return bypass;
        };
        let own = queue.contender(shares, &task.framework, &pool.name, unit);
        let size = shares.share_of(&unit.total());
        let later = self.units.iter().filter(|starved| {
            let theirs = &starved.contender;
            let may_preempt = pool.preemption == Preemption::LowerPriority
                && is_within(&theirs.pool, &pool.name)
                && starved.unit.priority() < unit.priority();
            if theirs.framework == own.framework {
                may_preempt || queue.is_ahead(&own.framework, &unit.class, &starved.unit.class)
            } else {
                may_preempt || goes_before(shares, &own, size, starved)
            }
        });
        bypass
            .starved
            .extend(later.map(|starved| starved.contender.framework.clone()));
        bypass
    }

    /// Returns the bypass for offers to an external framework.
    pub(crate) fn offer_bypass(&self, shares: &Shares, to: &Contender) -> HoldBypass {
        let later = self.units.iter().filter(|starved| {
            starved.contender.framework != to.framework
                && goes_before(shares, to, Ratio::ZERO, starved)
        });
        HoldBypass {
            starved: later
                .map(|starved| starved.contender.framework.clone())
                .collect(),
            ..HoldBypass::default()
        }
    }

    /// Returns the bypass for the holds of all starved units, and of daemons.
    pub(crate) fn full_bypass(&self) -> HoldBypass {
        HoldBypass {
            daemons: true,
            starved: self
                .units
                .iter()
                .map(|starved| starved.contender.framework.clone())
                .collect(),
            ..HoldBypass::default()
        }
    }

    /// Returns the starved unit that needs what `amount` would take of a limit of `pool`.
    pub(crate) fn limit_holder(
        &self,
        shares: &Shares,
        pool: &str,
        amount: &Resources,
        bypass: &HoldBypass,
    ) -> Option<&StarvedUnit> {
        self.units.iter().find(|starved| {
            let theirs = &starved.contender;
            bypass.waits_for(&theirs.framework, starved.start_ms)
                && !shares.within_limits_besides(pool, amount, &theirs.pool, &starved.total)
        })
    }
}

/// Whether a request of another framework, with the dominant share `size`, may take what is held
/// for the starved unit.
fn goes_before(shares: &Shares, own: &Contender, size: Ratio, starved: &StarvedUnit) -> bool {
    let yields = || starved.is_overdue && size <= shares.share_of(&starved.total).per_weight(2_000);
    shares
        .precedence(own, &starved.contender)
        .is_some_and(|why| why == Precedence::Guarantee || !yields())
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
    let input = ForecastInput {
        cache,
        ledger,
        shares,
        pool: cache.pools.get(&starved.contender.pool)?,
        members: &members,
        bypass: HoldBypass::NONE,
        now_ms,
    };
    let wait_ms = |forecast: &Forecast| forecast.start.ms().saturating_sub(now_ms);
    let kept = known.and_then(|known| input.earliest_on(known.agents.iter(), &mut 0));
    let best = match (kept, input.earliest(&mut 0)) {
        (Some(kept), Some(new)) if wait_ms(&new) < wait_ms(&kept) / 2 => new,
        (kept, new) => kept.or(new)?,
    };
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
