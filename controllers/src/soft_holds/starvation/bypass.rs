//! Which of the held capacity a unit or an offer may take.

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Preemption, RunTime, Scheduler};
use stoa_manifests::resources::{Ratio, Resources};

use super::{BACKFILL_RUN, StarvationHolds, StarvedUnit};
use crate::fairness::{Contender, Precedence, Shares};
use crate::ledger::is_within;
use crate::model::{CachedPool, EVICTED_RUN_MIN};
use crate::object_cache::ObjectCache;
use crate::placement::HoldBypass;
use crate::queue::{SchedulingQueue, SchedulingUnit};
use crate::time::UnixMillis;

impl StarvationHolds {
    /// Whether capacity is held for this unit. That is not so for a smaller guess of its size.
    pub(crate) fn holds_for(&self, unit: &SchedulingUnit) -> bool {
        let first = unit.tasks.first().map(|task| &task.key);
        let mut own = self.units.iter().filter(|starved| starved.task() == first);
        own.any(|starved| starved.unit.total() == unit.total())
    }

    /// Returns the bypass with which the unit may backfill, and use a hold of its own.
    pub(crate) fn own_bypass(
        &self,
        unit: &SchedulingUnit,
        pool: RunTime,
        now: UnixMillis,
    ) -> HoldBypass {
        let first = unit.tasks.first().map(|task| &task.key);
        let mut rest = self.units.iter();
        let own = rest.find(|starved| starved.task() == first);
        // These were planned on the same capacity, for the time after it.
        let later = rest.filter(|starved| starved.rank > 0);
        HoldBypass {
            guarantees: false,
            daemons: unit.tasks.iter().all(|task| task.is_daemon()),
            starved: own.into_iter().chain(later).map(StarvedUnit::id).collect(),
            delays_by: None,
            evictable_at: None,
            ends_at: unit.ends_at(pool, now),
            leaves_at: unit.leaves_at(pool, false, now),
            stops_at: unit.stops_at(pool, now),
        }
    }

    /// Like [`Self::own_bypass`], and also for the holds of the units that this one goes before or
    /// whose start is unknown, and for the bookings for which it can be evicted.
    pub(crate) fn bypass(
        &self,
        (cache, shares, queue): (&ObjectCache, &Shares, &SchedulingQueue),
        pool: &CachedPool,
        unit: &SchedulingUnit,
        now: UnixMillis,
    ) -> HoldBypass {
        let run_time = cache.run_time_of(&pool.name);
        if unit.is_critical() {
            return HoldBypass {
                guarantees: true,
                ..self.full_bypass(unit, run_time, now)
            };
        }
        let mut bypass = self.own_bypass(unit, run_time, now);
        bypass.leaves_at = unit.leaves_at(run_time, true, now);
        if self.units.is_empty() {
            return bypass;
        }
        let Some(task) = unit.tasks.first() else {
            return bypass;
        };
        bypass.delays_by = delay(cache, unit, run_time);
        if self.may_evict_job(cache, pool, unit) {
            // A job may end long before its time limit. One that expects to outlast a known start would only
            // lose its work, and keep out those that can finish.
            if unit
                .tasks
                .iter()
                .all(|task| task.expected_duration.is_none())
            {
                bypass.evictable_at = Some(now + EVICTED_RUN_MIN);
            }
            // A short job may finish instead.
            let finishing = bypass.delays_by.filter(|delay| *delay <= BACKFILL_RUN);
            bypass.delays_by = finishing.or(Some(Span::ZERO));
        }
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
        bypass.starved.extend(later.map(StarvedUnit::id));
        bypass
    }

    /// Whether the unit is a job that runs again after an eviction, or that each starved unit could
    /// preempt anyway.
    fn may_evict_job(&self, cache: &ObjectCache, pool: &CachedPool, unit: &SchedulingUnit) -> bool {
        let is_outranked_by = |starved: &StarvedUnit| {
            let theirs = &starved.contender;
            let preempts = |own: &Arc<CachedPool>| own.preemption == Preemption::LowerPriority;
            cache.pools.get(&theirs.pool).is_some_and(preempts)
                && is_within(&pool.name, &theirs.pool)
                && starved.unit.priority() > unit.priority()
                && starved.unit.tasks.iter().all(|task| !task.never_preempts)
                && unit
                    .tasks
                    .iter()
                    .all(|task| task.key.namespace == theirs.framework.namespace)
        };
        let is_outranked = self.units.iter().all(is_outranked_by);
        let mut tasks = unit.tasks.iter();
        can_be_marked(cache, unit, cache.run_time_of(&pool.name))
            && tasks.all(|task| task.is_requeued_job() || is_outranked && !task.is_service)
    }

    /// Returns the bypass for offers to an external framework.
    pub(crate) fn offer_bypass(
        &self,
        shares: &Shares,
        to: &Contender,
        leaves_at: Option<UnixMillis>,
        delays_by: Option<Span>,
    ) -> HoldBypass {
        let later = self.units.iter().filter(|starved| {
            starved.contender.framework != to.framework
                && goes_before(shares, to, Ratio::ZERO, starved)
        });
        HoldBypass {
            leaves_at,
            delays_by,
            starved: later.map(StarvedUnit::id).collect(),
            ..HoldBypass::default()
        }
    }

    /// Returns the bypass for the holds of all starved units and of daemons, and for the bookings for which
    /// the unit can be evicted.
    pub(crate) fn full_bypass(
        &self,
        unit: &SchedulingUnit,
        pool: RunTime,
        now: UnixMillis,
    ) -> HoldBypass {
        HoldBypass {
            leaves_at: unit.leaves_at(pool, true, now),
            stops_at: unit.stops_at(pool, now),
            daemons: true,
            starved: self.units.iter().map(StarvedUnit::id).collect(),
            ..HoldBypass::default()
        }
    }

    /// Returns the starved unit that needs what `count` tasks of together `amount` would take of a limit or
    /// cap of `pool`.
    pub(crate) fn limit_holder(
        &self,
        shares: &Shares,
        pool: &str,
        (amount, count): (&Resources, usize),
        bypass: &HoldBypass,
    ) -> Option<&StarvedUnit> {
        self.units.iter().find(|starved| {
            let theirs = &starved.contender;
            let held = (&*theirs.pool, starved.unit.running_count());
            bypass.waits_for(&starved.id(), starved.start, starved.backfill_duration)
                && !(shares.within_limits_besides(pool, amount, &theirs.pool, &starved.total)
                    && (count == 0 || shares.within_caps_besides((pool, count), held)))
        })
    }
}

/// See [`HoldBypass::delays_by`].
fn delay(cache: &ObjectCache, unit: &SchedulingUnit, pool: RunTime) -> Option<Span> {
    let mut tasks = unit.tasks.iter();
    let is_evictable = can_be_marked(cache, unit, pool)
        && tasks.all(|task| task.is_revocable() || task.is_movable_service());
    is_evictable
        .then_some(Span::ZERO)
        .or_else(|| unit.run_duration(pool))
}

/// Whether a binding can mark the unit as evictable at any time. An offer has the same terms for all of its
/// tasks, so it cannot.
fn can_be_marked(cache: &ObjectCache, unit: &SchedulingUnit, pool: RunTime) -> bool {
    let framework = unit
        .tasks
        .first()
        .and_then(|task| cache.frameworks.get(&task.framework));
    pool.min.is_none() && framework.is_some_and(|own| own.scheduler == Scheduler::Builtin)
}

/// Whether a request of another framework, with the dominant share `size`, may take what is held
/// for the starved unit.
fn goes_before(shares: &Shares, own: &Contender, size: Ratio, starved: &StarvedUnit) -> bool {
    let yields = || starved.is_overdue && size <= shares.share_of(&starved.total).per_weight(2_000);
    shares
        .precedence(own, &starved.contender)
        .is_some_and(|why| why == Precedence::Guarantee || !yields())
}
