//! `PoolNode`: one node of the pool tree, with its allocation, its active frameworks and children,
//! and the totals it propagates to its parent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::resources::Ratio;

use super::order::{DrfClaim, DrfOrder, DrfRank, ShareBasis};
use super::sum::ExactSum;
use crate::model::{CachedPool, ObjectKey, ObjectName};

/// A pool, or an ancestor name for which no pool object exists.
#[derive(Debug)]
pub(super) struct PoolNode {
    pub(super) name: ObjectName,
    /// `None`: no such pool exists.
    pub(super) pool: Option<Arc<CachedPool>>,
    /// Allocation of the pool's own frameworks.
    pub(super) direct: ExactSum,
    /// Allocation of the pool and all its descendants.
    pub(super) subtree: ExactSum,
    /// Number of child nodes.
    pub(super) children: usize,
    /// The pool's own frameworks that have demand.
    pub(super) frameworks: DrfOrder<ObjectKey>,
    /// Child pools that have demand.
    pub(super) pools: DrfOrder<ObjectName>,
    pub(super) guarantee: ExactSum,
    /// The unmet part of the guarantee.
    pub(super) missing: ExactSum,
    /// Whether the pool is below its guarantee and is therefore served first. This is the value
    /// last propagated to the parent node.
    pub(super) under_guarantee: bool,
    /// Capacity to withhold from other pools. This is the value last propagated to the parent node.
    pub(super) withheld: ExactSum,
    /// The part of the allocation that is covered by guarantees. This is the value last propagated
    /// to the parent node.
    pub(super) covered: ExactSum,
    pub(super) child_totals: ChildTotals,
}

/// Totals over a node's child pools.
#[derive(Debug, Default)]
pub(super) struct ChildTotals {
    pub(super) withheld: ExactSum,
    covered: ExactSum,
    /// For each resource, the child pools that withhold some of it.
    withholders: BTreeMap<ObjectName, BTreeSet<ObjectName>>,
}

/// The update that a node propagates to its parent.
#[derive(Debug)]
pub(super) struct ChildUpdate {
    name: ObjectName,
    /// `None` if the subtree has no demand.
    claim: Option<DrfClaim>,
    /// Withheld capacity: old and new value.
    withheld: (ExactSum, ExactSum),
    /// Allocation covered by guarantees: old and new value.
    covered: (ExactSum, ExactSum),
}

impl PoolNode {
    pub(super) fn new(name: ObjectName) -> Self {
        Self {
            name,
            pool: None,
            direct: ExactSum::default(),
            subtree: ExactSum::default(),
            children: 0,
            frameworks: DrfOrder::default(),
            pools: DrfOrder::default(),
            guarantee: ExactSum::default(),
            missing: ExactSum::default(),
            under_guarantee: false,
            withheld: ExactSum::default(),
            covered: ExactSum::default(),
            child_totals: ChildTotals::default(),
        }
    }

    /// Sets or clears the pool object.
    pub(super) fn set_pool(&mut self, pool: Option<Arc<CachedPool>>) {
        let guarantee = pool
            .as_ref()
            .map(|pool| ExactSum::from_resources(&pool.guarantees));
        self.guarantee = guarantee.unwrap_or_default();
        self.pool = pool;
    }

    /// Whether the node holds no state and can be removed.
    pub(super) fn is_idle(&self) -> bool {
        let empty = self.direct.is_empty() && self.subtree.is_empty();
        empty && self.pool.is_none() && self.children == 0 && self.frameworks.is_empty()
    }

    /// Whether the pool is below its guarantee (1) in every guaranteed resource and (2) in dominant
    /// share. Without (1), a pool that uses all its guaranteed CPUs but not all its guaranteed
    /// memory would be served first forever. Without (2), a pool with an unused guarantee of two
    /// GPUs would be served first until it had every CPU.
    pub(super) fn is_under_guarantee(&self, basis: &ShareBasis) -> bool {
        let mut promised = self.guarantee.iter();
        let within = |(resource, max): (&ObjectName, u128)| self.subtree.get(resource) < max;
        !self.guarantee.is_empty()
            && promised.all(within)
            && basis.share(&self.subtree) < basis.share(&self.guarantee)
    }

    /// Recomputes the unmet guarantee, the withheld capacity and the claim. Returns the update for
    /// the parent.
    pub(super) fn recompute(&mut self, basis: &ShareBasis) -> ChildUpdate {
        self.missing = self.guarantee.saturating_sub(&self.subtree);
        self.under_guarantee = self.is_under_guarantee(basis);
        let withheld = if self.lends() {
            self.child_totals.withheld.clone()
        } else {
            self.missing.clone().max(&self.child_totals.withheld)
        };
        let covered = self.guarantee.clone().min(&self.subtree);
        let covered = covered.max(&self.child_totals.covered);
        let wants = !self.frameworks.is_empty() || !self.pools.is_empty();
        ChildUpdate {
            name: self.name.clone(),
            claim: wants.then(|| self.claim()),
            withheld: (
                std::mem::replace(&mut self.withheld, withheld.clone()),
                withheld,
            ),
            covered: (
                std::mem::replace(&mut self.covered, covered.clone()),
                covered,
            ),
        }
    }

    /// Applies a child's update.
    pub(super) fn apply_child_update(&mut self, update: ChildUpdate, basis: &ShareBasis) {
        self.pools.set(&update.name, update.claim, basis);
        self.child_totals
            .update(&update.name, &update.withheld, &update.covered);
    }

    /// Returns the node's rank among its siblings.
    pub(super) fn rank(&self, basis: &ShareBasis) -> DrfRank<ObjectName> {
        self.claim().dominant_rank(&self.name, basis)
    }

    /// Returns the allocation that exceeds the guarantees of the pool and its descendants.
    pub(super) fn excess_over_guarantees(&self) -> ExactSum {
        self.subtree.saturating_sub(&self.covered)
    }

    /// Whether the pool withholds the resource for its own guarantee, and not only for the
    /// guarantees of its descendants.
    pub(super) fn withholds_for_itself(&self, resource: &str) -> bool {
        !self.lends() && self.missing.get(resource) > 0
    }

    /// Returns the share of the pool's own frameworks, which compete with its children as one child
    /// of weight 1 (Mesos's `.` leaf).
    pub(super) fn direct_share(&self, basis: &ShareBasis) -> Ratio {
        basis.share(&self.direct).per_weight(1_000)
    }

    fn lends(&self) -> bool {
        self.pool.as_ref().is_some_and(|pool| pool.lends)
    }

    fn claim(&self) -> DrfClaim {
        let pool = self.pool.as_ref();
        DrfClaim {
            under_guarantee: self.under_guarantee || self.pools.any_under_guarantee(),
            allocated: self.subtree.clone(),
            weight_milli: pool.map_or(1_000, |pool| pool.weight_milli),
            priority: pool.map_or(0, |pool| pool.priority),
        }
    }
}

impl ChildTotals {
    /// Returns the first child, by name, that withholds the resource, skipping those for which
    /// `skip` is true.
    pub(super) fn withholder(
        &self,
        resource: &str,
        skip: impl Fn(&str) -> bool,
    ) -> Option<&ObjectName> {
        let mut withholders = self.withholders.get(resource)?.iter();
        withholders.find(|withholder| !skip(withholder))
    }

    fn update(
        &mut self,
        pool: &ObjectName,
        withheld: &(ExactSum, ExactSum),
        covered: &(ExactSum, ExactSum),
    ) {
        if covered.0 != covered.1 {
            self.covered.sub_sum(&covered.0);
            self.covered.add_sum(&covered.1);
        }
        if withheld.0 == withheld.1 {
            return;
        }
        self.withheld.sub_sum(&withheld.0);
        self.withheld.add_sum(&withheld.1);
        for (resource, _) in withheld.0.iter() {
            if let Some(withholders) = self.withholders.get_mut(resource) {
                withholders.remove(pool);
                if withholders.is_empty() {
                    self.withholders.remove(resource);
                }
            }
        }
        for (resource, _) in withheld.1.iter() {
            let withholders = self.withholders.entry(resource.clone()).or_default();
            withholders.insert(pool.clone());
        }
    }
}
