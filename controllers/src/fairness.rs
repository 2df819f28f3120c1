//! Fair sharing: tracks the allocation of each framework and pool, who is served next, quota
//! limits, and the capacity held back for unmet guarantees. It works on totals and knows nothing
//! about individual agents.
//!
//! The rules apply level by level from the root of the pool tree (hierarchical weighted DRF: Ghodsi
//! et al., NSDI 2011):
//! 1. A pool goes first while it, or a descendant with demand, is below its guarantee in every
//!    guaranteed resource and in dominant share.
//! 2. Otherwise the smallest weighted dominant share goes first. Ties go to the higher priority,
//!    then by name. A pool's own frameworks compete with its child pools as one child of weight 1.
//! 3. A pool's subtree never exceeds any limit on the path to the root.
//! 4. The unused part of a guarantee is withheld from other pools, unless the pool lends it. Of
//!    nested guarantees, only the larger counts.
//!
//! `Shares` is updated on every charge, in time proportional to the pool's depth. `order.rs`
//! explains why a change of the cluster total needs no re-sort.

mod node;
mod order;
mod precedence;
mod quota;
mod sum;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::resources::{Ratio, Resources};

pub(crate) use quota::LimitExceeded;

use crate::ledger::{ChargeTarget, lineage};
use crate::model::{CachedPool, ObjectKey, ObjectName};
use node::PoolNode;
use order::{DrfClaim, ShareBasis};
use sum::ExactSum;

/// A pool's position in DRF order.
#[derive(Clone, Debug)]
pub struct DrfPosition {
    /// The pool, or its ancestor that has siblings ahead of it, and its weighted share.
    pub pool: (ObjectName, Ratio),
    /// The siblings that are served before it, in order.
    pub ahead: Vec<(ObjectName, Ratio)>,
}

/// The allocation of each framework and pool, and the DRF order. Tracks scalar resources only.
#[derive(Debug, Default)]
pub struct Shares {
    frameworks: BTreeMap<ObjectKey, FrameworkShare>,
    /// By name; the root's name is empty. Every ancestor name has a node, even if no such pool
    /// exists.
    pools: BTreeMap<ObjectName, PoolNode>,
    scale: ShareBasis,
    /// Number of pools that are below their guarantee in any resource.
    unmet: usize,
}

/// The allocation and demand of one framework.
#[derive(Debug, Default)]
struct FrameworkShare {
    /// The framework's default pool, or `None` if the framework does not exist.
    default_pool: Option<ObjectName>,
    /// Allocation by charged pool. `None` stands for the current default pool.
    parts: BTreeMap<Option<ObjectName>, ExactSum>,
    /// Pools in which the framework has demand.
    active_pools: BTreeSet<ObjectName>,
}

impl FrameworkShare {
    /// Returns the pool that is charged: `named`, or else the default pool.
    fn payer<'a>(&'a self, named: Option<&'a ObjectName>) -> Option<&'a ObjectName> {
        named.or(self.default_pool.as_ref())
    }

    fn within(&self, pool: &ObjectName) -> ExactSum {
        let mut sum = ExactSum::default();
        for (named, part) in &self.parts {
            if self.payer(named.as_ref()) == Some(pool) {
                sum.grow(part);
            }
        }
        sum
    }

    fn is_idle(&self) -> bool {
        self.default_pool.is_none() && self.parts.is_empty() && self.active_pools.is_empty()
    }
}

/// Returns the parent's name, which is empty for a top-level pool, or `None` for the root.
fn parent_of(pool: &str) -> Option<&str> {
    let parent = || pool.rsplit_once('.').map_or("", |(parent, _)| parent);
    (!pool.is_empty()).then(parent)
}

impl Shares {
    /// Returns a framework's total allocation.
    #[must_use]
    pub fn framework(&self, key: &ObjectKey) -> Resources {
        let mut sum = ExactSum::default();
        for part in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(|m| m.parts.values())
        {
            sum.grow(part);
        }
        sum.resources()
    }

    /// Returns a framework's allocation in one pool.
    #[must_use]
    pub fn within(&self, framework: &ObjectKey, pool: &ObjectName) -> Resources {
        self.part(framework, pool).resources()
    }

    /// Returns the allocation of a pool and its descendants. Charges to a pool that does not exist
    /// do not count towards its ancestors.
    #[must_use]
    pub fn subtree(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.subtree.resources())
    }

    /// Returns the unweighted dominant share of the pool's subtree, for display.
    #[must_use]
    pub fn share(&self, pool: &str) -> Ratio {
        let node = self.pools.get(pool);
        node.map_or(Ratio::ZERO, |node| self.scale.share(&node.subtree))
    }

    /// Charges `amount` to the target's framework and pool.
    pub fn add(&mut self, place: &ChargeTarget, amount: &Resources) {
        self.change(place, amount, true);
    }

    /// Releases a charge.
    pub(crate) fn sub(&mut self, place: &ChargeTarget, amount: &Resources) {
        self.change(place, amount, false);
    }

    /// Sets the framework's default pool. `None` means that the framework no longer exists: it is
    /// deactivated, and only charges that name a pool explicitly remain.
    pub(crate) fn set_default_pool(&mut self, framework: &ObjectKey, home: Option<&ObjectName>) {
        let known = self.frameworks.get(framework);
        if known.and_then(|member| member.default_pool.as_ref()) == home {
            return;
        }
        self.charge_all(framework, false);
        let member = self.frameworks.entry(framework.clone()).or_default();
        member.default_pool = home.cloned();
        let active_pools = member.active_pools.clone();
        self.charge_all(framework, true);
        for pool in &active_pools {
            match home {
                Some(_) => self.rerank(framework, pool),
                None => self.deactivate(framework, pool),
            }
        }
        self.forget(framework);
    }

    /// Updates a pool, or removes it if `pool` is `None`.
    pub(crate) fn set_pool(&mut self, name: &ObjectName, pool: Option<&Arc<CachedPool>>) {
        if pool.is_none() && !self.pools.contains_key(name) {
            return;
        }
        let node = self.ensure(name);
        let existed = node.pool.is_some();
        let has = node.direct.clone();
        node.set_pool(pool.cloned());
        if existed != pool.is_some() {
            self.charge_ancestors(name, &has, pool.is_some());
        }
        self.propagate(name);
    }

    /// Sets the cluster total that shares are relative to. A change re-evaluates every guarantee.
    pub fn resize(&mut self, total: &Resources) {
        if self.scale.resize(total) {
            self.review();
        }
    }

    /// Excludes these resources from shares, like Mesos's `--fair_sharing_excluded_resource_names`.
    pub(crate) fn exclude(&mut self, resources: BTreeSet<String>) {
        self.scale.exclude(resources);
        self.review();
    }

    /// Re-evaluates which pools are below their guarantee after the shares changed.
    fn review(&mut self) {
        let all = self.pools.values();
        let turned =
            all.filter(|node| node.is_under_guarantee(&self.scale) != node.under_guarantee);
        let turned: Vec<ObjectName> = turned.map(|node| node.name.clone()).collect();
        for pool in &turned {
            self.propagate(pool);
        }
    }

    /// Marks the framework as having demand in this pool, which adds it to the DRF order.
    pub(crate) fn activate(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        if self.is_active(framework, pool) {
            return;
        }
        let member = self.frameworks.entry(framework.clone()).or_default();
        member.active_pools.insert(pool.clone());
        let claim = of_framework(member.within(pool));
        self.ensure(pool);
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, Some(claim), &self.scale);
        }
        self.propagate(pool);
    }

    /// Removes the framework from the pool's DRF order, because it has no demand or cannot get
    /// more.
    pub(crate) fn deactivate(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let member = self.frameworks.get_mut(framework);
        if !member.is_some_and(|member| member.active_pools.remove(pool)) {
            return;
        }
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, None, &self.scale);
        }
        self.propagate(pool);
        self.forget(framework);
    }

    /// Whether the framework has demand in this pool.
    #[must_use]
    pub fn is_active(&self, framework: &ObjectKey, pool: &ObjectName) -> bool {
        let member = self.frameworks.get(framework);
        member.is_some_and(|member| member.active_pools.contains(pool))
    }

    fn part(&self, framework: &ObjectKey, pool: &ObjectName) -> ExactSum {
        let member = self.frameworks.get(framework);
        member.map_or_else(ExactSum::default, |member| member.within(pool))
    }

    fn change(&mut self, place: &ChargeTarget, amount: &Resources, grows: bool) {
        let (framework, amount) = (&place.framework, ExactSum::of(amount));
        let member = self.frameworks.entry(framework.clone()).or_default();
        let part = member.parts.entry(place.pool.clone()).or_default();
        part.shift(&amount, grows);
        if part.is_empty() {
            member.parts.remove(&place.pool);
        }
        if let Some(pool) = member.payer(place.pool.as_ref()).cloned() {
            self.rerank(framework, &pool);
            self.charge(&pool, &amount, grows);
        }
        self.forget(framework);
    }

    /// Adds or removes all of the framework's charges in its pools.
    fn charge_all(&mut self, framework: &ObjectKey, grows: bool) {
        let Some(member) = self.frameworks.get(framework) else {
            return;
        };
        let paid = member.parts.iter().filter_map(|(named, part)| {
            let pool = member.payer(named.as_ref())?;
            Some((pool.clone(), part.clone()))
        });
        let paid: Vec<(ObjectName, ExactSum)> = paid.collect();
        for (pool, part) in paid {
            self.charge(&pool, &part, grows);
        }
    }

    fn charge(&mut self, pool: &ObjectName, amount: &ExactSum, grows: bool) {
        let node = self.ensure(pool);
        node.direct.shift(amount, grows);
        if node.pool.is_some() {
            self.charge_ancestors(pool, amount, grows);
        }
        self.propagate(pool);
    }

    fn charge_ancestors(&mut self, pool: &str, amount: &ExactSum, grows: bool) {
        for name in lineage(pool) {
            if let Some(node) = self.pools.get_mut(name) {
                node.subtree.shift(amount, grows);
            }
        }
    }

    /// Updates an active framework's position after its allocation changed.
    fn rerank(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let has = self.part(framework, pool);
        if let Some(node) = self.pools.get_mut(pool)
            && node.frameworks.contains(framework)
        {
            let claim = Some(of_framework(has));
            node.frameworks.set(framework, claim, &self.scale);
        }
    }

    /// Propagates a pool's change to its ancestors, and removes unused nodes.
    fn propagate(&mut self, pool: &str) {
        for name in lineage(pool) {
            let Some(parent) = parent_of(name) else { break };
            let Some(node) = self.pools.get_mut(name) else {
                continue;
            };
            let (was_met, report) = (node.missing.is_empty(), node.report(&self.scale));
            let (is_met, idle) = (node.missing.is_empty(), node.is_idle());
            self.unmet = (self.unmet + usize::from(!is_met)) - usize::from(!was_met);
            if let Some(above) = self.pools.get_mut(parent) {
                above.apply_child_update(report, &self.scale);
                above.children -= usize::from(idle);
            }
            if idle {
                self.pools.remove(name);
            }
        }
    }

    /// Returns the pool's node, creating it and its ancestors if needed.
    fn ensure(&mut self, pool: &ObjectName) -> &mut PoolNode {
        if !self.pools.contains_key(pool)
            && let Some(parent) = parent_of(pool)
        {
            self.ensure(&parent.into()).children += 1;
        }
        let node = self.pools.entry(pool.clone());
        node.or_insert_with(|| PoolNode::new(pool.clone()))
    }

    /// Drops the entry of a deleted framework once it has no charges.
    fn forget(&mut self, framework: &ObjectKey) {
        if self
            .frameworks
            .get(framework)
            .is_some_and(FrameworkShare::is_idle)
        {
            self.frameworks.remove(framework);
        }
    }
}

/// Builds a framework's claim. All frameworks in a pool have the same weight.
fn of_framework(allocated: ExactSum) -> DrfClaim {
    DrfClaim {
        under_guarantee: false,
        allocated,
        weight_milli: 1_000,
        priority: 0,
    }
}
