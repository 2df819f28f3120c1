//! `VictimPolicy`: which tasks may be evicted for a unit.
//!
//! | victim | condition |
//! |---|---|
//! | revocable | always |
//! | has overrun held capacity | capacity is held for the unit. Nothing else about the unit matters, nor do disruption budgets |
//! | any, except a critical Pod of no lower priority | the unit is a critical Pod. Nothing else evicts a critical Pod |
//! | of lower priority, in the unit's pool or a descendant | the pool's `preemption` is `LowerPriority`. If the pool lists no namespaces, the victim must be in the unit's namespace |
//! | borrows a resource that the unit lacks | the unit fits within the guarantee of a pool that does not contain the victim |
//! | in a pool above its fair share | the unit's pool has `fairSharePreemption`, and the victim's pool keeps at least as large a share |
//!
//! No task is evicted by priority or for a fair share before its pool's minimum run time.
//!
//! A task *borrows* a resource if each of its pools is above its guarantee of that resource,
//! counting the task. Pools that also contain the unit are not considered.
//!
//! Three exceptions keep tasks from preempting each other by turns:
//! - A task within a guarantee is evicted for another pool only to return a guarantee of another
//!   resource, and then may not do the same in return.
//! - No task is evicted for a fair share if it could preempt the unit by priority.
//! - A task that was itself preempted evicts only tasks that have had fewer runs, have run for an
//!   hour, or cannot preempt in return. Such evictions never raise the highest number of runs, so
//!   any cycle comes to an end.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Preemption;
use stoa_manifests::resources::{Milli, Ratio, Resources};

use super::candidate::VictimGroup;
use crate::evict::EvictionCause;
use crate::fairness::Shares;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{
    CachedPool, CachedTask, ObjectKey, ObjectKeyExt, ObjectName, RequeueCause, sum_scalars,
};
use crate::object_cache::{ObjectCache, VictimRank};
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;

/// A task that has run this long is no longer taken for part of a cycle of preemptions.
const SETTLED_AFTER: Span = Span::from_hours(1);

/// What each pool is about to lose to evictions.
pub(super) type LostByPool<'a> = BTreeMap<&'a ObjectName, Resources>;

/// Decides which tasks may be evicted for a unit.
#[derive(Debug)]
pub(super) struct VictimPolicy<'a> {
    cache: &'a ObjectCache,
    shares: &'a Shares,
    pub(super) pool: &'a CachedPool,
    /// The scalars that the unit requests.
    pub(super) total: Resources,
    /// If set, only tasks in this namespace may be preempted by priority. Set when the pool is open
    /// to all namespaces.
    confined_to: Option<ObjectName>,
    /// The pools within whose guarantee the unit fits.
    covering: Vec<&'a CachedPool>,
    /// Whether the unit's last run was itself evicted for a guarantee.
    was_reclaimed: bool,
    /// The number of the unit's earlier runs, if the last was preempted for whatever reason.
    preempted_attempt: Option<u32>,
    now: UnixMillis,
    /// The unit's rank: the lowest of its tasks, since all of them benefit.
    rank: VictimRank,
    /// Whether the unit may preempt down to fair shares.
    for_share: bool,
    pub(super) is_critical: bool,
    /// For a placeholder: its framework, which can stop its own tasks.
    spared: Option<ObjectKey>,
    /// Whether capacity is held for the unit, so that it may evict the tasks that have overrun.
    pub(super) is_holder: bool,
    /// Whether it may evict any other task. A revocable unit may not.
    preempts: bool,
    /// The earliest end of a minimum run time that has spared a task so far.
    pub(super) min_run_end: Cell<Option<UnixMillis>>,
}

/// Whether the pool's settings can ever cause preemption.
pub(super) fn enables_preemption(pool: &CachedPool) -> bool {
    pool.preemption != Preemption::Never || pool.preempts_for_share || !pool.guarantees.is_zero()
}

/// Whether the settings of the pool or its ancestors can let its tasks preempt others.
pub(crate) fn may_preempt(cache: &ObjectCache, pool: &str) -> bool {
    let mut levels = self_and_ancestors(pool).filter_map(|level| cache.pools.get(level));
    levels.any(|level| enables_preemption(level))
}

/// Returns how much of a resource the frameworks of `pool` have borrowed, as seen from `lender`.
pub(crate) fn borrowed_by(
    cache: &ObjectCache,
    shares: &Shares,
    pool: &str,
    lender: &str,
    resource: &str,
) -> Milli {
    let above = separate_levels(cache, pool, lender).map(|level| {
        let used = shares.subtree_allocation(&level.name).get(resource);
        used.saturating_sub(level.guarantees.get(resource))
    });
    above.fold(shares.direct_allocation(pool).get(resource), Ord::min)
}

/// Whether `amount`, which is charged to `pool`, is within a guarantee as seen from `other`.
pub(super) fn is_within_guarantee(
    cache: &ObjectCache,
    shares: &Shares,
    pool: &str,
    other: &str,
    amount: &Resources,
) -> bool {
    separate_levels(cache, pool, other).any(|level| {
        is_covered(
            amount,
            &level.guarantees,
            &shares.subtree_allocation(&level.name),
        )
    })
}

/// Returns `pool` and those of its ancestors that do not contain `other`.
fn separate_levels<'a>(
    cache: &'a ObjectCache,
    pool: &'a str,
    other: &'a str,
) -> impl Iterator<Item = &'a CachedPool> {
    let levels = self_and_ancestors(pool).take_while(move |level| !is_within(other, level));
    levels.filter_map(|level| cache.pools.get(level).map(|level| &**level))
}

impl<'a> VictimPolicy<'a> {
    /// Creates the policy for a scheduling unit.
    pub(super) fn new(
        cache: &'a ObjectCache,
        shares: &'a Shares,
        pool: &'a CachedPool,
        (unit, is_holder): (&SchedulingUnit, bool),
        now: UnixMillis,
    ) -> Self {
        let lowest = unit
            .tasks
            .iter()
            .map(|task| VictimRank::from_task(task))
            .min();
        let lowest = lowest.unwrap_or(VictimRank {
            non_revocable: false,
            priority: 0,
        });
        let namespace = unit.tasks.first().map(|task| &task.key.namespace);
        let total = unit.total();
        let covering = shares.covering_pools(&pool.name, &total).into_iter();
        let mut levels = self_and_ancestors(&pool.name).filter_map(|level| cache.pools.get(level));
        let was = |cause| {
            unit.tasks
                .iter()
                .any(|task| task.requeued_by == Some(cause))
        };
        let placeholder = unit
            .tasks
            .first()
            .filter(|task| task.key.placeholder_owner().is_some());
        let confined_to = if cache.namespaces_of(&pool.name).is_none() {
            namespace.cloned()
        } else {
            None
        };
        let was_reclaimed = was(RequeueCause::Reclaim);
        let preempted_attempt = if was_reclaimed || was(RequeueCause::Preemption) {
            unit.tasks.iter().map(|task| task.attempt).min()
        } else {
            None
        };

        Self {
            is_holder,
            preempts: lowest.non_revocable && unit.tasks.iter().all(|task| !task.never_preempts),
            min_run_end: Cell::new(None),
            is_critical: unit.is_critical(),
            spared: placeholder.map(|task| task.framework.clone()),
            cache,
            shares,
            pool,
            rank: lowest,
            confined_to,
            covering: covering
                .filter_map(|level| cache.pools.get(level).map(|level| &**level))
                .collect(),
            was_reclaimed,
            preempted_attempt,
            now,
            for_share: levels.any(|level| level.preempts_for_share),
            total,
        }
    }

    /// Returns false if the unit may not evict any task.
    pub(super) fn has_victims(&self) -> bool {
        let lowest = self.cache.by_rank().next();
        self.is_holder
            || self.preempts
                && (self.is_owed() || lowest.is_some_and(|(rank, _)| self.is_eligible_rank(rank)))
    }

    /// Whether the group is evicted because it has overrun held capacity.
    pub(super) fn has_overrun(&self, group: &VictimGroup<'_>) -> bool {
        self.is_holder && group.tasks.iter().any(|task| task.has_overrun(self.now))
    }

    /// Whether the group has had the minimum run time of its pool.
    fn has_run_enough(&self, group: &VictimGroup<'_>) -> bool {
        let ends = group.tasks.iter();
        let end = ends
            .filter_map(|task| self.cache.preemptible_at(task))
            .max();
        let end = end.filter(|end| self.now < *end);
        let earliest = self.min_run_end.get().into_iter().chain(end).min();
        self.min_run_end.set(earliest);
        end.is_none()
    }

    /// Whether the unit fits within a guarantee, or is critical.
    pub(super) fn is_owed(&self) -> bool {
        !self.covering.is_empty() || self.is_critical
    }

    /// Whether the group's disruption budgets give way if the unit fits in no other way. For a guarantee,
    /// those of the unit's own namespace hold, since its users can change them.
    pub(super) fn overrides_budgets(&self, unit: &SchedulingUnit, group: &VictimGroup<'_>) -> bool {
        let own = unit.tasks.first().map(|task| &task.key.namespace);
        let is_foreign = group
            .tasks
            .iter()
            .all(|task| Some(&task.key.namespace) != own);
        let mut owed = self.covering.iter();
        self.is_critical || is_foreign && owed.any(|level| !is_within(group.pool, &level.name))
    }

    /// Whether tasks of this rank can be victims at all.
    pub(super) fn is_eligible_rank(&self, rank: VictimRank) -> bool {
        !rank.non_revocable || self.is_owed() || self.for_share || self.outranks(rank)
    }

    fn outranks(&self, rank: VictimRank) -> bool {
        self.pool.preemption == Preemption::LowerPriority && rank < self.rank
    }

    /// Returns why the group may be evicted after the evictions in `lost`, or `None` if it may not.
    /// `shortage` is what the unit lacks.
    pub(super) fn cause(
        &self,
        group: &VictimGroup<'_>,
        shortage: &Resources,
        lost: &LostByPool<'_>,
    ) -> Option<EvictionCause> {
        if self.has_overrun(group) {
            return Some(EvictionCause::Overran);
        }
        let is_spared = |task: &&Arc<CachedTask>| self.spared.as_ref() == Some(&task.framework);
        if !self.preempts || group.tasks.iter().any(is_spared) {
            return None;
        }
        if !group.cost.rank.non_revocable {
            return Some(EvictionCause::Preempted);
        }
        let is_critical = group.tasks.iter().any(|task| task.shape.is_critical());
        if self.is_critical || is_critical {
            let may_evict = self.is_critical && (!is_critical || group.cost.rank < self.rank);
            return may_evict.then_some(EvictionCause::Preempted);
        }
        if self.preempted_attempt.is_some() && self.may_cycle(group) {
            return None;
        }
        let guaranteed = separate_levels(self.cache, group.pool, &self.pool.name)
            .filter(|level| !level.guarantees.is_zero());
        let used = guaranteed.map(|level| (&level.guarantees, self.remaining(&level.name, lost)));
        let used: Vec<(&Resources, Resources)> = used.collect();
        let is_protected = used
            .iter()
            .any(|(guarantee, used)| is_covered(&group.total, guarantee, used));
        let borrowed = shortage.scalars().map(|(name, _)| name).filter(|name| {
            !group.total.get(name).is_zero()
                && used
                    .iter()
                    .all(|(guarantee, used)| used.get(name) > guarantee.get(name))
        });
        let borrowed: Vec<&str> = borrowed.collect();
        let is_borrowing = !is_protected && (shortage.is_zero() || !borrowed.is_empty());
        let is_outranked =
            self.outranks(group.cost.rank) && self.is_comparable(group.pool, &group.tasks);
        if is_borrowing && is_outranked && self.has_run_enough(group) {
            return Some(EvictionCause::Preempted);
        }
        let reclaims = self.covering.iter().any(|level| {
            let is_owed = |name: &&str| !level.guarantees.get(name).is_zero();
            !is_within(group.pool, &level.name)
                && (is_borrowing || !self.was_reclaimed && borrowed.iter().any(is_owed))
        });
        if reclaims {
            return Some(EvictionCause::Reclaimed);
        }
        (self.for_share
            && is_borrowing
            && !self.is_outranked_by(group)
            && self.is_fairer(group, shortage, lost)
            && self.has_run_enough(group))
        .then_some(EvictionCause::FairShare)
    }

    /// Whether evicting the group could continue a cycle of preemptions.
    fn may_cycle(&self, group: &VictimGroup<'_>) -> bool {
        let is_recent = |attempt: u32| {
            let mut tasks = group.tasks.iter();
            tasks.any(|task| {
                task.attempt >= attempt && self.now < task.started_at.saturating_add(SETTLED_AFTER)
            })
        };
        let above = self_and_ancestors(group.pool).filter_map(|level| self.cache.pools.get(level));
        let below = self
            .cache
            .pools
            .iter_from(group.pool)
            .take_while(|pool| pool.name.starts_with(&**group.pool));
        let mut related = above.chain(below.filter(|pool| is_within(&pool.name, group.pool)));
        self.preempted_attempt.is_some_and(is_recent)
            && related.any(|pool| pool.preempts_for_share || !pool.guarantees.is_zero())
    }

    /// Whether the group could preempt the unit by priority.
    fn is_outranked_by(&self, group: &VictimGroup<'_>) -> bool {
        let pool = self.cache.pools.get(group.pool);
        pool.is_some_and(|pool| pool.preemption == Preemption::LowerPriority)
            && is_within(&self.pool.name, group.pool)
            && self.rank < group.cost.rank
    }

    /// Whether the priority of these tasks of `pool` counts against the unit's.
    fn is_comparable(&self, pool: &str, tasks: &[&Arc<CachedTask>]) -> bool {
        let in_namespace =
            |namespace: &ObjectName| tasks.iter().all(|task| task.key.namespace == *namespace);
        is_within(pool, &self.pool.name) && self.confined_to.as_ref().is_none_or(in_namespace)
    }

    /// Whether the unit goes before the task if an anti-affinity keeps them apart. Guarantees and fair
    /// shares are about amounts, so they do not count.
    pub(super) fn wins_anti_affinity(&self, task: &Arc<CachedTask>) -> bool {
        let rank = VictimRank::from_task(task);
        let pool = self.cache.charged_pool(task);
        self.is_critical
            || !rank.non_revocable
            || self.outranks(rank) && pool.is_some_and(|pool| self.is_comparable(pool, &[task]))
    }

    /// Whether the group's pool would keep at least the share that the unit's pool would reach.
    fn is_fairer(
        &self,
        group: &VictimGroup<'_>,
        shortage: &Resources,
        lost: &LostByPool<'_>,
    ) -> bool {
        let own = &self.pool.name;
        let theirs = group.pool;
        let gains = |level: &str, has: Resources| {
            sum_scalars([&has, &self.shares.nominated(level), &self.total])
        };
        let loses = |_: &str, has: Resources| has.saturating_sub(&group.total);
        own != theirs
            && self.share_against(own, theirs, shortage, lost, gains)
                <= self.share_against(theirs, own, shortage, lost, loses)
    }

    /// Returns the weighted share with which `pool` competes against `other`, after `change`. As in
    /// the DRF order, its siblings count only in the contested resources.
    fn share_against(
        &self,
        pool: &ObjectName,
        other: &str,
        contested: &Resources,
        lost: &LostByPool<'_>,
        change: impl Fn(&str, Resources) -> Resources,
    ) -> Ratio {
        let direct = self
            .shares
            .direct_allocation(pool)
            .saturating_sub(&sum_scalars(lost.get(pool)));
        let mut counted = change(pool, direct);
        let top = self_and_ancestors(pool)
            .take_while(|level| !is_within(other, level))
            .last();
        if let Some(top) = top {
            let all = change(top, self.remaining(top, lost));
            contested
                .scalars()
                .for_each(|(name, _)| counted.set(name, all.get(name)));
        }
        let weight = top.map_or(1_000, |top| self.shares.weight_milli(top));
        self.shares.share_of(&counted).per_weight(weight)
    }

    /// Returns the allocation of a pool and its descendants after the evictions in `lost`.
    fn remaining(&self, level: &str, lost: &LostByPool<'_>) -> Resources {
        let inside = lost.iter().filter(|(pool, _)| is_within(pool, level));
        inside.fold(self.shares.subtree_allocation(level), |left, (_, part)| {
            left.saturating_sub(part)
        })
    }

    /// Returns the cause for each group if there is an order in which all may be evicted.
    ///
    /// Each eviction brings a pool closer to its guarantee. So if a group may go last, the others
    /// may go in whatever order they could without it.
    pub(super) fn causes<'g>(
        &self,
        groups: &[&VictimGroup<'g>],
        shortage: &Resources,
        lost: &LostByPool<'g>,
    ) -> Option<Vec<EvictionCause>> {
        let mut lost = lost.clone();
        groups
            .iter()
            .for_each(|group| add_lost(&mut lost, group.pool, &group.total));
        let mut causes: Vec<Option<EvictionCause>> = vec![None; groups.len()];
        while causes.contains(&None) {
            let mut is_stuck = true;
            for (group, cause) in groups
                .iter()
                .zip(&mut causes)
                .filter(|(_, cause)| cause.is_none())
            {
                let sum = lost.get_mut(group.pool)?;
                *sum = sum.saturating_sub(&group.total);
                *cause = self.cause(group, shortage, &lost);
                match cause {
                    Some(_) => is_stuck = false,
                    None => add_lost(&mut lost, group.pool, &group.total),
                }
            }
            if is_stuck {
                return None;
            }
        }
        causes.into_iter().collect()
    }
}

/// Whether `amount` includes a guaranteed resource, and `used`, of which it is a part, exceeds the
/// guarantee in none of those.
fn is_covered(amount: &Resources, guarantee: &Resources, used: &Resources) -> bool {
    let mut own = guarantee
        .scalars()
        .filter(|(name, _)| !amount.get(name).is_zero())
        .peekable();
    own.peek().is_some() && own.all(|(name, guaranteed)| used.get(name) <= guaranteed)
}

/// Records that the pool loses `amount`.
pub(super) fn add_lost<'a>(lost: &mut LostByPool<'a>, pool: &'a ObjectName, amount: &Resources) {
    let sum = lost.entry(pool).or_default();
    *sum = sum.saturating_add(&amount.without_ports());
}
