//! Fair sharing: tracks the allocation of each framework and pool, who is served next, quota
//! limits, and the capacity held back for unmet guarantees. It works on totals and knows nothing
//! about individual agents.
//!
//! The rules apply level by level from the root of the pool tree (hierarchical weighted DRF: Ghodsi
//! et al., NSDI 2011):
//! 1. A pool is served first while it, or a descendant with demand, is below its guarantee. It must
//!    be below in every guaranteed resource and in dominant share.
//! 2. Otherwise the pool with the smallest weighted dominant share is served first. Ties are broken
//!    by higher priority, then by name. A pool's own frameworks compete with its child pools as one
//!    child of weight 1.
//! 3. A pool's subtree never exceeds any limit on the path to the root.
//! 4. The unused part of a guarantee is withheld from other pools, unless the pool lends it. If
//!    guarantees are nested, only the larger one counts.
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

use crate::ledger::{ChargeTarget, self_and_ancestors};
use crate::model::{CachedPool, ObjectKey, ObjectName};
use node::PoolNode;
use order::{DrfClaim, ShareBasis};
use sum::ExactSum;

/// A pool's position in DRF order.
#[derive(Clone, Debug)]
pub struct DrfPosition {
    /// Name and weighted share of the pool, or of its highest ancestor that has siblings ahead of
    /// it.
    pub pool: (ObjectName, Ratio),
    /// The sibling pools that are served before `pool`, in serving order, with their weighted
    /// shares.
    pub ahead: Vec<(ObjectName, Ratio)>,
}

/// The allocation of each framework and pool, and the DRF order. Tracks scalar resources only.
#[derive(Debug, Default)]
pub struct Shares {
    frameworks: BTreeMap<ObjectKey, FrameworkShare>,
    /// The nodes of the pool tree, by pool name. The root's name is empty. Every ancestor name has
    /// a node, even if no such pool exists.
    pools: BTreeMap<ObjectName, PoolNode>,
    basis: ShareBasis,
    /// Number of pools that are below their guarantee in any resource.
    unmet: usize,
}

/// The allocation and demand of one framework.
#[derive(Debug, Default)]
struct FrameworkShare {
    /// The framework's default pool, or `None` if the framework does not exist.
    default_pool: Option<ObjectName>,
    /// The framework's allocation, keyed by the pool that is charged. The key `None` means the
    /// current default pool.
    by_pool: BTreeMap<Option<ObjectName>, ExactSum>,
    /// Pools in which the framework has demand.
    active_pools: BTreeSet<ObjectName>,
}

impl FrameworkShare {
    /// Returns the pool that is charged: `named`, or else the default pool.
    fn charged_pool<'a>(&'a self, named: Option<&'a ObjectName>) -> Option<&'a ObjectName> {
        named.or(self.default_pool.as_ref())
    }

    fn allocation_in(&self, pool: &ObjectName) -> ExactSum {
        let mut sum = ExactSum::default();
        for (named, part) in &self.by_pool {
            if self.charged_pool(named.as_ref()) == Some(pool) {
                sum.add_sum(part);
            }
        }
        sum
    }

    fn is_idle(&self) -> bool {
        self.default_pool.is_none() && self.by_pool.is_empty() && self.active_pools.is_empty()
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
    pub fn framework_allocation(&self, key: &ObjectKey) -> Resources {
        let mut sum = ExactSum::default();
        for part in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(|m| m.by_pool.values())
        {
            sum.add_sum(part);
        }
        sum.to_resources()
    }

    /// Returns a framework's allocation in one pool.
    #[must_use]
    pub fn allocation_in(&self, framework: &ObjectKey, pool: &ObjectName) -> Resources {
        self.exact_allocation_in(framework, pool).to_resources()
    }

    /// Returns the allocation of a pool and its descendants. Charges to a pool that does not exist
    /// do not count towards its ancestors.
    #[must_use]
    pub fn subtree_allocation(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.subtree.to_resources())
    }

    /// Returns the unweighted dominant share of the pool's subtree, for display.
    #[must_use]
    pub fn share(&self, pool: &str) -> Ratio {
        let node = self.pools.get(pool);
        node.map_or(Ratio::ZERO, |node| self.basis.share(&node.subtree))
    }

    /// Charges `amount` to the target's framework and pool.
    pub fn add(&mut self, target: &ChargeTarget, amount: &Resources) {
        self.apply_charge(target, amount, true);
    }

    /// Releases a charge.
    pub(crate) fn sub(&mut self, target: &ChargeTarget, amount: &Resources) {
        self.apply_charge(target, amount, false);
    }

    /// Sets the framework's default pool. `None` means that the framework no longer exists: it is
    /// deactivated, and only charges that name a pool explicitly remain.
    pub(crate) fn set_default_pool(
        &mut self,
        framework: &ObjectKey,
        default_pool: Option<&ObjectName>,
    ) {
        let known = self.frameworks.get(framework);
        if known.and_then(|entry| entry.default_pool.as_ref()) == default_pool {
            return;
        }
        self.charge_all(framework, false);
        let entry = self.frameworks.entry(framework.clone()).or_default();
        entry.default_pool = default_pool.cloned();
        let active_pools = entry.active_pools.clone();
        self.charge_all(framework, true);
        for pool in &active_pools {
            match default_pool {
                Some(_) => self.rerank(framework, pool),
                None => self.deactivate(framework, pool),
            }
        }
        self.remove_if_idle(framework);
    }

    /// Updates a pool, or removes it if `pool` is `None`.
    pub(crate) fn set_pool(&mut self, name: &ObjectName, pool: Option<&Arc<CachedPool>>) {
        if pool.is_none() && !self.pools.contains_key(name) {
            return;
        }
        let node = self.ensure_node(name);
        let existed = node.pool.is_some();
        let has = node.direct.clone();
        node.set_pool(pool.cloned());
        if existed != pool.is_some() {
            self.charge_ancestors(name, &has, pool.is_some());
        }
        self.propagate(name);
    }

    /// Sets the cluster total that shares are relative to. A change re-evaluates every guarantee.
    pub fn set_total(&mut self, total: &Resources) {
        if self.basis.set_total(total) {
            self.recheck_guarantees();
        }
    }

    /// Excludes these resources from shares, like Mesos's `--fair_sharing_excluded_resource_names`.
    pub(crate) fn exclude(&mut self, resources: BTreeSet<String>) {
        self.basis.exclude(resources);
        self.recheck_guarantees();
    }

    /// Re-evaluates which pools are below their guarantee after the shares changed.
    fn recheck_guarantees(&mut self) {
        let all = self.pools.values();
        let changed =
            all.filter(|node| node.is_under_guarantee(&self.basis) != node.under_guarantee);
        let changed: Vec<ObjectName> = changed.map(|node| node.name.clone()).collect();
        for pool in &changed {
            self.propagate(pool);
        }
    }

    /// Marks the framework as having demand in this pool, which adds it to the DRF order.
    pub(crate) fn activate(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        if self.is_active(framework, pool) {
            return;
        }
        let entry = self.frameworks.entry(framework.clone()).or_default();
        entry.active_pools.insert(pool.clone());
        let claim = framework_claim(entry.allocation_in(pool));
        self.ensure_node(pool);
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, Some(claim), &self.basis);
        }
        self.propagate(pool);
    }

    /// Removes the framework from the pool's DRF order, because it has no demand or cannot get
    /// more.
    pub(crate) fn deactivate(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let entry = self.frameworks.get_mut(framework);
        if !entry.is_some_and(|entry| entry.active_pools.remove(pool)) {
            return;
        }
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, None, &self.basis);
        }
        self.propagate(pool);
        self.remove_if_idle(framework);
    }

    /// Whether the framework has demand in this pool.
    #[must_use]
    pub fn is_active(&self, framework: &ObjectKey, pool: &ObjectName) -> bool {
        let entry = self.frameworks.get(framework);
        entry.is_some_and(|entry| entry.active_pools.contains(pool))
    }

    fn exact_allocation_in(&self, framework: &ObjectKey, pool: &ObjectName) -> ExactSum {
        let entry = self.frameworks.get(framework);
        entry.map_or_else(ExactSum::default, |entry| entry.allocation_in(pool))
    }

    fn apply_charge(&mut self, target: &ChargeTarget, amount: &Resources, is_add: bool) {
        let (framework, amount) = (&target.framework, ExactSum::from_resources(amount));
        let entry = self.frameworks.entry(framework.clone()).or_default();
        let part = entry.by_pool.entry(target.pool.clone()).or_default();
        part.add_or_sub(&amount, is_add);
        if part.is_empty() {
            entry.by_pool.remove(&target.pool);
        }
        if let Some(pool) = entry.charged_pool(target.pool.as_ref()).cloned() {
            self.rerank(framework, &pool);
            self.charge(&pool, &amount, is_add);
        }
        self.remove_if_idle(framework);
    }

    /// Adds or removes all of the framework's charges in its pools.
    fn charge_all(&mut self, framework: &ObjectKey, is_add: bool) {
        let Some(entry) = self.frameworks.get(framework) else {
            return;
        };
        let paid = entry.by_pool.iter().filter_map(|(named, part)| {
            let pool = entry.charged_pool(named.as_ref())?;
            Some((pool.clone(), part.clone()))
        });
        let paid: Vec<(ObjectName, ExactSum)> = paid.collect();
        for (pool, part) in paid {
            self.charge(&pool, &part, is_add);
        }
    }

    fn charge(&mut self, pool: &ObjectName, amount: &ExactSum, is_add: bool) {
        let node = self.ensure_node(pool);
        node.direct.add_or_sub(amount, is_add);
        if node.pool.is_some() {
            self.charge_ancestors(pool, amount, is_add);
        }
        self.propagate(pool);
    }

    fn charge_ancestors(&mut self, pool: &str, amount: &ExactSum, is_add: bool) {
        for name in self_and_ancestors(pool) {
            if let Some(node) = self.pools.get_mut(name) {
                node.subtree.add_or_sub(amount, is_add);
            }
        }
    }

    /// Updates an active framework's position after its allocation changed.
    fn rerank(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let has = self.exact_allocation_in(framework, pool);
        if let Some(node) = self.pools.get_mut(pool)
            && node.frameworks.contains(framework)
        {
            let claim = Some(framework_claim(has));
            node.frameworks.set(framework, claim, &self.basis);
        }
    }

    /// Propagates a pool's change to its ancestors, and removes unused nodes.
    fn propagate(&mut self, pool: &str) {
        for name in self_and_ancestors(pool) {
            let Some(parent) = parent_of(name) else { break };
            let Some(node) = self.pools.get_mut(name) else {
                continue;
            };
            let (was_met, report) = (node.missing.is_empty(), node.recompute(&self.basis));
            let (is_met, idle) = (node.missing.is_empty(), node.is_idle());
            self.unmet = (self.unmet + usize::from(!is_met)) - usize::from(!was_met);
            if let Some(above) = self.pools.get_mut(parent) {
                above.apply_child_update(report, &self.basis);
                above.children -= usize::from(idle);
            }
            if idle {
                self.pools.remove(name);
            }
        }
    }

    /// Returns the pool's node, creating it and its ancestors if needed.
    fn ensure_node(&mut self, pool: &ObjectName) -> &mut PoolNode {
        if !self.pools.contains_key(pool)
            && let Some(parent) = parent_of(pool)
        {
            self.ensure_node(&parent.into()).children += 1;
        }
        let node = self.pools.entry(pool.clone());
        node.or_insert_with(|| PoolNode::new(pool.clone()))
    }

    /// Drops the entry of a deleted framework once it has no charges.
    fn remove_if_idle(&mut self, framework: &ObjectKey) {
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
fn framework_claim(allocated: ExactSum) -> DrfClaim {
    DrfClaim {
        under_guarantee: false,
        allocated,
        weight_milli: 1_000,
        priority: 0,
    }
}
