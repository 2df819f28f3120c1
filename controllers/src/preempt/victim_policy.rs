//! `VictimPolicy`: which tasks may be evicted for a unit.
//!
//! | victim | condition |
//! |---|---|
//! | revocable | always |
//! | in the unit's pool or a descendant | the pool's `preemption` is `LowerPriority`, and the victim's priority is lower. If the pool lists no namespaces, the victim must be in the unit's namespace |
//! | in another pool | the unit's pool is below its guarantee, and the victim's pool has borrowed resources |
//!
//! A task is never preempted by one of equal priority, and no pool drops below its guarantee. So a
//! victim cannot preempt in return, and preemption does not cascade.

use std::collections::BTreeMap;

use manifests::kinds::Preemption;
use manifests::lifecycle::TaskState;
use manifests::resources::Resources;

use crate::evict::{EvictionCause, is_stopping};
use crate::fairness::Shares;
use crate::ledger::{Ledger, is_within, self_and_ancestors};
use crate::model::{CachedPool, CachedTask, ObjectName, saturating_add};
use crate::object_cache::{ObjectCache, VictimRank};
use crate::queue::SchedulingUnit;

/// Decides which tasks may be evicted for a unit.
#[derive(Debug)]
pub(super) struct VictimPolicy<'a> {
    cache: &'a ObjectCache,
    pub(super) shares: &'a Shares,
    pub(super) pool: &'a CachedPool,
    /// The unit's priority: the lowest of its tasks, since all of them benefit.
    priority: i32,
    /// Whether the pool allows preemption by priority.
    by_priority: bool,
    /// If set, only tasks in this namespace may be preempted by priority. Set when the pool is open
    /// to all namespaces.
    confined_to: Option<ObjectName>,
    /// Whether the pool is below its guarantee.
    under_guarantee: bool,
    nominated: NominatedByPool,
}

/// Resources that are already nominated, by the pool that will be charged.
pub(super) type NominatedByPool = BTreeMap<ObjectName, Resources>;

impl<'a> VictimPolicy<'a> {
    /// Creates the policy for a scheduling unit. Returns `None` if the unit contains a revocable
    /// task, because such a unit may not preempt.
    pub(super) fn new(
        cache: &'a ObjectCache,
        shares: &'a Shares,
        pool: &'a CachedPool,
        unit: &SchedulingUnit,
        nominated: NominatedByPool,
    ) -> Option<Self> {
        let ranks = unit.tasks.iter().map(|task| VictimRank::from_task(task));
        let lowest = ranks.min()?;
        let namespace = &unit.tasks.first()?.key.namespace;
        let is_open = cache.namespaces_of(&pool.name).is_none();
        lowest.non_revocable.then(|| Self {
            confined_to: is_open.then(|| namespace.clone()),
            cache,
            shares,
            pool,
            priority: lowest.priority,
            by_priority: pool.preemption == Preemption::LowerPriority,
            under_guarantee: is_under_guarantee(cache, shares, &pool.name, &nominated),
            nominated,
        })
    }

    /// Whether the limits allow `amount` on top of the nominated resources.
    pub(super) fn within_limits(&self, amount: &Resources) -> bool {
        let all = self.with_nominated(amount);
        self.shares.within_limits(&self.pool.name, &all).is_ok()
    }

    /// Like `within_limits`, but also counts unused reservations against the limits. `amount` must
    /// consist of unreserved resources.
    pub(super) fn within_limits_with_reserved(&self, ledger: &Ledger, amount: &Resources) -> bool {
        let (pool, all) = (&self.pool.name, self.with_nominated(amount));
        let within = self
            .shares
            .within_limits_with_reserved(ledger, pool, None, &all);
        amount.is_zero() || within.is_ok()
    }

    fn with_nominated(&self, amount: &Resources) -> Resources {
        let nominated = self.nominated.get(&self.pool.name);
        nominated.map_or_else(
            || amount.clone(),
            |nominated| saturating_add(amount, nominated),
        )
    }

    /// Whether tasks of this rank can be victims at all.
    pub(super) fn is_eligible_rank(&self, rank: VictimRank) -> bool {
        !rank.non_revocable
            || self.under_guarantee
            || self.by_priority && rank.priority < self.priority
    }

    /// Returns the eviction cause if the task is an eligible victim.
    pub(super) fn eviction_cause(&self, task: &CachedTask) -> Option<EvictionCause> {
        // In any other state, the task is already terminating or its agent may be unreachable.
        let runs = matches!(
            task.state,
            TaskState::Staging | TaskState::Starting | TaskState::Running
        );
        if !runs || is_stopping(task) {
            return None;
        }
        let rank = VictimRank::from_task(task);
        let pool = self.charged_pool(task)?;
        let inside = is_within(pool, &self.pool.name);
        let confined_to = self.confined_to.as_ref();
        let comparable = inside && confined_to.is_none_or(|own| *own == task.key.namespace);
        if !rank.non_revocable || self.by_priority && comparable && rank.priority < self.priority {
            return Some(EvictionCause::Preempted);
        }
        let borrows = || !self.shares.borrowed(pool).is_zero();
        (self.under_guarantee && !inside && borrows()).then_some(EvictionCause::Reclaimed)
    }

    /// Whether all these tasks may be evicted together without taking any pool below its guarantee.
    pub(super) fn allows_evicting(&self, tasks: &[&CachedTask]) -> bool {
        let mut lost: BTreeMap<&ObjectName, Resources> = BTreeMap::new();
        for task in tasks
            .iter()
            .filter(|task| VictimRank::from_task(task).non_revocable)
        {
            if let Some(pool) = self.charged_pool(task) {
                let sum = lost.entry(pool).or_default();
                *sum = saturating_add(sum, &task.charged_resources().without_ports());
            }
        }
        lost.iter().all(|(pool, sum)| {
            if is_within(pool, &self.pool.name) {
                self.keeps_guarantees(pool, &lost)
            } else {
                self.shares.borrowed(pool).contains(sum)
            }
        })
    }

    /// Whether `pool` keeps its guarantee after the resources in `lost` are taken away. Also checks
    /// each ancestor of `pool` up to, but excluding, the preempting pool.
    fn keeps_guarantees(&self, pool: &str, lost: &BTreeMap<&ObjectName, Resources>) -> bool {
        let mut below = self_and_ancestors(pool).take_while(|above| **above != *self.pool.name);
        below.all(|above| {
            let known = self.cache.pools.get(above);
            let guaranteed = known.filter(|known| !known.guarantees.is_zero());
            guaranteed.is_none_or(|known| {
                let parts = lost.iter().filter(|(pool, _)| is_within(pool, above));
                let all = parts.fold(Resources::default(), |sum, (_, part)| {
                    saturating_add(&sum, part)
                });
                let left = self.shares.subtree_allocation(above).saturating_sub(&all);
                left.contains(&known.guarantees)
            })
        })
    }

    /// Returns the pool that is charged for the task.
    fn charged_pool<'t>(&'t self, task: &'t CachedTask) -> Option<&'t ObjectName> {
        let framework = self.cache.frameworks.get(&task.framework);
        task.pool
            .as_ref()
            .or(framework.map(|framework| &framework.pool))
    }
}

/// Whether the pool or an ancestor is still below its guarantee after counting all nominations.
fn is_under_guarantee(
    cache: &ObjectCache,
    shares: &Shares,
    pool: &str,
    nominated: &NominatedByPool,
) -> bool {
    let shortages = |above: &str| {
        let known = cache.pools.get(above);
        known.is_some_and(|known| {
            let coming = nominated.iter().filter(|(pool, _)| is_within(pool, above));
            let has = coming.fold(shares.subtree_allocation(above), |sum, (_, part)| {
                saturating_add(&sum, part)
            });
            !has.contains(&known.guarantees)
        })
    };
    shares.is_under_guarantee(pool) && self_and_ancestors(pool).any(shortages)
}
