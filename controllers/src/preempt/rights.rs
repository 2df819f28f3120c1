//! `Rights`: who may be stopped for a unit.
//!
//! | victim | condition |
//! |---|---|
//! | revocable | always |
//! | in the unit's pool, or below it | the pool's `preemption` is `LowerPriority`, and the victim's priority is lower. If the pool names no namespaces, the victim is in the unit's |
//! | in another pool | the unit's pool is owed a guarantee, and the victim's has borrowed |
//!
//! Nobody is stopped for one of the same priority, and no pool loses what it is guaranteed. So a victim cannot take its
//! room back, and there is no cascade.

use std::collections::BTreeMap;

use manifests::kinds::Preemption;
use manifests::lifecycle::TaskState;
use manifests::resources::Resources;

use crate::evict::{Why, is_stopping};
use crate::fairness::Shares;
use crate::ledger::{Ledger, is_within, lineage};
use crate::model::{Name, Pool, Task, plus};
use crate::queue::Unit;
use crate::world::{Rank, World};

/// Who may be stopped for a unit.
#[derive(Debug)]
pub(super) struct Rights<'a> {
    world: &'a World,
    pub(super) shares: &'a Shares,
    pub(super) pool: &'a Pool,
    /// Of the unit: the lowest of its tasks', for all of them gain by it.
    priority: i32,
    /// Victims in the pool may be of a lower priority.
    outranks: bool,
    /// Priorities count only within this namespace, because anybody may use the pool.
    confined_to: Option<Name>,
    /// The pool has less than it was promised.
    owed: bool,
    promised: Promised,
}

/// What is promised already, by the pool that will be charged.
pub(super) type Promised = BTreeMap<Name, Resources>;

impl<'a> Rights<'a> {
    /// `None` for a unit for which nobody is stopped.
    pub(super) fn of(
        world: &'a World,
        shares: &'a Shares,
        pool: &'a Pool,
        unit: &Unit,
        promised: Promised,
    ) -> Option<Self> {
        let ranks = unit.tasks.iter().map(|task| Rank::of(task));
        let lowest = ranks.min()?;
        let namespace = &unit.tasks.first()?.key.namespace;
        let is_open = world.namespaces_of(&pool.name).is_none();
        lowest.firm.then(|| Self {
            confined_to: is_open.then(|| namespace.clone()),
            world,
            shares,
            pool,
            priority: lowest.priority,
            outranks: pool.preemption == Preemption::LowerPriority,
            owed: is_owed(world, shares, &pool.name, &promised),
            promised,
        })
    }

    /// Whether the limits allow that much beside all that is promised.
    pub(super) fn within_limits(&self, amount: &Resources) -> bool {
        let all = self.with_promised(amount);
        self.shares.within_limits(&self.pool.name, &all).is_ok()
    }

    /// The same of an amount that no reservation holds, beside what reservations do.
    pub(super) fn within_limits_with_reserved(&self, ledger: &Ledger, amount: &Resources) -> bool {
        let (pool, all) = (&self.pool.name, self.with_promised(amount));
        let within = self
            .shares
            .within_limits_with_reserved(ledger, pool, None, &all);
        amount.is_zero() || within.is_ok()
    }

    fn with_promised(&self, amount: &Resources) -> Resources {
        let promised = self.promised.get(&self.pool.name);
        promised.map_or_else(|| amount.clone(), |promised| plus(amount, promised))
    }

    /// Whether tasks of this rank are worth a look.
    pub(super) fn concerns(&self, rank: Rank) -> bool {
        !rank.firm || self.owed || self.outranks && rank.priority < self.priority
    }

    /// Why the task may be stopped, if it may.
    pub(super) fn why(&self, task: &Task) -> Option<Why> {
        // Any other is ending already, or nobody knows whether its agent would hear of it.
        let runs = matches!(
            task.state,
            TaskState::Staging | TaskState::Starting | TaskState::Running
        );
        if !runs || is_stopping(task) {
            return None;
        }
        let rank = Rank::of(task);
        let pool = self.payer(task)?;
        let inside = is_within(pool, &self.pool.name);
        let confined_to = self.confined_to.as_ref();
        let comparable = inside && confined_to.is_none_or(|own| *own == task.key.namespace);
        if !rank.firm || self.outranks && comparable && rank.priority < self.priority {
            return Some(Why::Preempted);
        }
        let borrows = || !self.shares.borrowed(pool).is_zero();
        (self.owed && !inside && borrows()).then_some(Why::Reclaimed)
    }

    /// Whether all of these may be stopped together: no pool is left with less than it is guaranteed.
    pub(super) fn allow(&self, tasks: &[&Task]) -> bool {
        let mut lost: BTreeMap<&Name, Resources> = BTreeMap::new();
        for task in tasks.iter().filter(|task| Rank::of(task).firm) {
            if let Some(pool) = self.payer(task) {
                let sum = lost.entry(pool).or_default();
                *sum = plus(sum, &task.taken().without_ports());
            }
        }
        lost.iter().all(|(pool, sum)| {
            if is_within(pool, &self.pool.name) {
                self.keeps_promises(pool, &lost)
            } else {
                self.shares.borrowed(pool).contains(sum)
            }
        })
    }

    /// Whether this pool, and those between it and the unit's, keep what they are guaranteed.
    fn keeps_promises(&self, pool: &str, lost: &BTreeMap<&Name, Resources>) -> bool {
        let mut below = lineage(pool).take_while(|above| **above != *self.pool.name);
        below.all(|above| {
            let known = self.world.pools.get(above);
            let promised = known.filter(|known| !known.guarantees.is_zero());
            promised.is_none_or(|known| {
                let parts = lost.iter().filter(|(pool, _)| is_within(pool, above));
                let all = parts.fold(Resources::default(), |sum, (_, part)| plus(&sum, part));
                let left = self.shares.subtree(above).saturating_sub(&all);
                left.contains(&known.guarantees)
            })
        })
    }

    /// The pool that is charged for the task.
    fn payer<'t>(&'t self, task: &'t Task) -> Option<&'t Name> {
        let framework = self.world.frameworks.get(&task.framework);
        task.pool
            .as_ref()
            .or(framework.map(|framework| &framework.pool))
    }
}

/// Whether the pool, or one above it, will have less than it is guaranteed once every promise is kept.
fn is_owed(world: &World, shares: &Shares, pool: &str, promised: &Promised) -> bool {
    let lacks = |above: &str| {
        let known = world.pools.get(above);
        known.is_some_and(|known| {
            let coming = promised.iter().filter(|(pool, _)| is_within(pool, above));
            let has = coming.fold(shares.subtree(above), |sum, (_, part)| plus(&sum, part));
            !has.contains(&known.guarantees)
        })
    };
    shares.is_owed(pool) && lineage(pool).any(lacks)
}
