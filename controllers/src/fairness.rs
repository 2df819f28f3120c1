//! Fair sharing: tracks the allocation of each framework and pool, who is served next, quota
//! limits, and the capacity held back for unmet guarantees. It works on totals and knows nothing
//! about individual agents.
//!
//! The rules apply level by level from the root of the pool tree (hierarchical weighted DRF):
//! 1. A pool is served first if its next task fits within its guarantee, or within that of a
//!    descendant.
//! 2. Otherwise the pool with the smallest weighted dominant share is served first. Of a pool's
//!    children, only the one that is next counts in full. The others count in the resource that
//!    its task needs most. A pool's own frameworks compete with its children as one child of
//!    weight 1.
//! 3. If shares differ by less than one task, less past usage goes first (`order.rs`).
//! 4. A pool's subtree never exceeds any limit on the path to the root.
//! 5. The unused part of a guarantee is withheld from other pools, unless the pool lends it. If
//!    guarantees are nested, only the larger one counts.
//!
//! `Shares` is updated on every charge, in time proportional to the pool's depth. `order.rs`
//! explains why a change of the cluster total needs no re-sort.

mod claim;
mod fair_share;
mod guarantee;
mod node;
mod order;
mod precedence;
mod quota;
mod running;
mod sum;
#[cfg(test)]
mod tests;
mod usage;
mod weights;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::{Ratio, Resources};

pub(crate) use claim::{NextRequest, Precedence};
pub(crate) use fair_share::FairShares;
pub(crate) use precedence::Contender;
pub(crate) use quota::LimitExceeded;

use crate::ledger::{ChargeTarget, self_and_ancestors};
use crate::model::InternedMap;
use crate::model::{CachedPool, ObjectKey, ObjectName};
use crate::time::UnixMillis;
use claim::DrfClaim;
use node::PoolNode;
use order::ShareBasis;
use sum::ExactSum;
use usage::DecayedUsage;

/// The allocation of each framework and pool, and the DRF order. Tracks scalar resources only.
#[derive(Clone, Debug, Default)]
pub struct Shares {
    frameworks: HashMap<ObjectKey, FrameworkShare>,
    /// The nodes of the pool tree, by pool name. The root's name is empty. Every ancestor name has
    /// a node, even if no such pool exists.
    pools: InternedMap<ObjectName, PoolNode>,
    /// Pools whose claims must be recomputed before the order is used.
    outdated: BTreeSet<ObjectName>,
    basis: ShareBasis,
    /// Number of pools that are below their guarantee in any resource.
    unmet: usize,
    /// Whether a nomination has ended since the last round.
    has_released_nomination: bool,
    /// The unused reserved resources of each pool, as of the last round.
    reserved: BTreeMap<ObjectName, Resources>,
    /// The number of tasks that are charged to each pool and its descendants.
    running: HashMap<ObjectName, usize>,
    /// The pools whose weights follow past usage.
    ranged: BTreeSet<ObjectName>,
    next_weights: UnixMillis,
    /// The current time, up to which past usage is accrued.
    now: UnixMillis,
}

/// The allocation and demand of one framework.
#[derive(Clone, Debug, Default)]
struct FrameworkShare {
    /// The framework's default pool, or `None` if the framework does not exist.
    default_pool: Option<ObjectName>,
    /// The framework's allocation, keyed by the pool that is charged. The key `None` means the
    /// current default pool.
    by_pool: BTreeMap<Option<ObjectName>, ExactSum>,
    /// Pools in which the framework has demand, and what it requests next.
    active_pools: BTreeMap<ObjectName, Arc<NextRequest>>,
    /// Past usage in all pools. It is not stored, so a new leader starts from zero.
    usage: DecayedUsage,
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

    fn allocation(&self) -> ExactSum {
        let mut sum = ExactSum::default();
        self.by_pool.values().for_each(|part| sum.add_sum(part));
        sum
    }

    /// Brings the past usage up to the present. Call it before the allocation changes.
    fn accrue(&mut self, half_life: Option<Span>, now: UnixMillis) {
        if self.usage.is_behind(now) {
            self.usage.accrue(&self.allocation(), half_life, now);
        }
    }

    /// Returns the framework's claim in a pool. All frameworks in a pool have the same weight, unless it
    /// has a budget for bids.
    fn claim(&self, node: &PoolNode, next: &Arc<NextRequest>, basis: &ShareBasis) -> DrfClaim {
        let held = self.allocation_in(&node.name);
        match node.pool.as_ref().filter(|pool| pool.budget.is_some()) {
            Some(pool) => DrfClaim::by_price(held, pool.reserve_price, next),
            None => DrfClaim::unweighted(held, self.usage.share(basis), next),
        }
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
        let entry = self.frameworks.get(key);
        entry.map_or_else(Resources::default, |entry| {
            entry.allocation().to_resources()
        })
    }

    /// Returns a framework's allocation in one pool.
    #[must_use]
    pub fn allocation_in(&self, framework: &ObjectKey, pool: &ObjectName) -> Resources {
        let entry = self.frameworks.get(framework);
        entry.map_or_else(Resources::default, |entry| {
            entry.allocation_in(pool).to_resources()
        })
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

    /// Returns the allocation of the pool's own frameworks.
    #[must_use]
    pub(crate) fn direct_allocation(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.direct.to_resources())
    }

    /// Returns the cluster total that shares are relative to.
    #[must_use]
    pub(crate) fn total(&self) -> &Resources {
        &self.basis.all
    }

    /// Returns the dominant share of `amount`.
    #[must_use]
    pub(crate) fn share_of(&self, amount: &Resources) -> Ratio {
        self.basis.share(&ExactSum::from_resources(amount))
    }

    /// Sets the time of the charges that follow.
    pub fn set_time(&mut self, now: UnixMillis) {
        self.now = now;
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
        for pool in active_pools.keys() {
            match default_pool {
                Some(_) => self.rerank(framework, pool),
                None => self.deactivate(framework, pool),
            }
            self.propagate(pool);
        }
        self.remove_if_idle(framework);
    }

    /// Updates a pool, or removes it if `pool` is `None`.
    pub fn set_pool(&mut self, name: &ObjectName, pool: Option<&Arc<CachedPool>>) {
        if pool.is_none() && !self.pools.contains_key(name) {
            return;
        }
        if pool.is_some_and(|pool| pool.weight_range_milli.is_some()) {
            self.ranged.insert(name.clone());
        } else {
            self.ranged.remove(name);
        }
        let now = self.now;
        let node = self.ensure_node(name);
        let existed = node.pool.is_some();
        let has = node.direct.clone();
        node.set_pool(pool.cloned(), now);
        if existed != pool.is_some() {
            self.charge_ancestors(name, &has, pool.is_some());
        }
        self.propagate(name);
    }

    /// Sets the cluster total that shares are relative to.
    pub fn set_total(&mut self, total: &Resources) {
        if self.basis.set_total(total) {
            self.invalidate_claims();
        }
    }

    /// Excludes these resources from shares, like Mesos's `--fair_sharing_excluded_resource_names`.
    pub fn exclude(&mut self, resources: BTreeSet<String>) {
        self.basis.exclude(resources);
        self.invalidate_claims();
    }

    /// Marks the claims of all pools with demand as outdated, after the shares changed.
    fn invalidate_claims(&mut self) {
        let active = self.pools.values().filter(|node| node.has_demand());
        self.outdated.extend(active.map(|node| node.name.clone()));
    }

    fn apply_charge(&mut self, target: &ChargeTarget, amount: &Resources, is_add: bool) {
        let framework = &target.framework;
        let amount = ExactSum::from_resources(amount);
        let entry = self.frameworks.entry(framework.clone()).or_default();
        if entry.usage.is_behind(self.now) {
            let node = entry
                .charged_pool(target.pool.as_ref())
                .and_then(|pool| self.pools.get(pool));
            entry.accrue(node.and_then(PoolNode::half_life), self.now);
        }
        let part = entry.by_pool.entry(target.pool.clone()).or_default();
        part.add_or_sub(&amount, is_add);
        if part.is_empty() {
            entry.by_pool.remove(&target.pool);
        }
        let is_active = !entry.active_pools.is_empty();
        let is_idle = entry.is_idle();
        if let Some(pool) = entry.charged_pool(target.pool.as_ref()).cloned() {
            if is_active {
                self.rerank(framework, &pool);
            }
            self.charge(&pool, &amount, is_add);
        }
        if is_idle {
            self.frameworks.remove(framework);
        }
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
        let now = self.now;
        let node = self.ensure_node(pool);
        node.accrue(now);
        node.direct.add_or_sub(amount, is_add);
        if node.pool.is_some() {
            self.charge_ancestors(pool, amount, is_add);
        }
        self.propagate(pool);
    }

    fn charge_ancestors(&mut self, pool: &str, amount: &ExactSum, is_add: bool) {
        for name in self_and_ancestors(pool) {
            if let Some(node) = self.pools.get_mut(name) {
                node.accrue(self.now);
                node.subtree.add_or_sub(amount, is_add);
            }
        }
    }

    /// Updates an active framework's position after its allocation or its request changed.
    fn rerank(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        if let Some(entry) = self.frameworks.get(framework)
            && let Some(next) = entry.active_pools.get(pool)
            && let Some(node) = self.pools.get_mut(pool)
        {
            let claim = entry.claim(node, next, &self.basis);
            node.frameworks.set(framework, Some(claim), &self.basis);
        }
    }

    /// Propagates a change of a pool's allocation or quota to its ancestors, and removes unused
    /// nodes.
    fn propagate(&mut self, pool: &str) {
        for name in self_and_ancestors(pool) {
            let Some(parent) = parent_of(name) else { break };
            let Some(node) = self.pools.get_mut(name) else {
                continue;
            };
            let was_met = node.missing.is_empty();
            let withheld = node.update_withheld();
            let is_met = node.missing.is_empty();
            let idle = node.is_idle();
            self.unmet = (self.unmet + usize::from(!is_met)) - usize::from(!was_met);
            let name = node.name.clone();
            if node.has_demand() {
                self.outdated.insert(name.clone());
            }
            if (idle || withheld.is_some())
                && let Some(above) = self.pools.get_mut(parent)
            {
                withheld.inspect(|change| above.child_totals.update(&name, change));
                if idle {
                    above.pools.set(&name, None, &self.basis);
                    above.children -= 1;
                    self.outdated.insert(above.name.clone());
                    self.pools.remove(&name);
                }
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
        self.pools
            .get_or_insert_with(pool, || PoolNode::new(pool.clone()))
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
