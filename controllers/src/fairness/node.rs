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
    /// Whether the pool is below its guarantee and so is served first, as last propagated to the
    /// parent.
    pub(super) under_guarantee: bool,
    /// Capacity to withhold from other pools, as last propagated to the parent.
    pub(super) withheld: ExactSum,
    /// The allocation that is covered by guarantees, as last propagated to the parent.
    pub(super) covered: ExactSum,
    pub(super) below: ChildTotals,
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
            below: ChildTotals::default(),
        }
    }

    /// Sets or clears the pool object.
    pub(super) fn set_pool(&mut self, pool: Option<Arc<CachedPool>>) {
        let guarantee = pool.as_ref().map(|pool| ExactSum::of(&pool.guarantees));
        self.guarantee = guarantee.unwrap_or_default();
        self.pool = pool;
    }

    /// Whether the node holds no state and can be removed.
    pub(super) fn is_idle(&self) -> bool {
        let empty = self.direct.is_empty() && self.subtree.is_empty();
        empty && self.pool.is_none() && self.children == 0 && self.frameworks.is_empty()
    }

    /// Whether the pool is below its guarantee in every guaranteed resource and in dominant share.
    /// Without the first condition, a pool that has all its guaranteed CPUs but unused memory would
    /// stay first forever. Without the second, a pool with an unused guarantee of two GPUs would
    /// stay first until it had every CPU.
    pub(super) fn is_under_guarantee(&self, scale: &ShareBasis) -> bool {
        let mut promised = self.guarantee.iter();
        let within = |(resource, most): (&ObjectName, u128)| self.subtree.get(resource) < most;
        !self.guarantee.is_empty()
            && promised.all(within)
            && scale.share(&self.subtree) < scale.share(&self.guarantee)
    }

    /// Recomputes the unmet guarantee, the withheld capacity and the claim. Returns the update for
    /// the parent.
    pub(super) fn report(&mut self, scale: &ShareBasis) -> ChildUpdate {
        self.missing = self.guarantee.less(&self.subtree);
        self.under_guarantee = self.is_under_guarantee(scale);
        let kept = if self.lends() {
            self.below.withheld.clone()
        } else {
            self.missing.clone().max(&self.below.withheld)
        };
        let covered = self.guarantee.clone().min(&self.subtree);
        let covered = covered.max(&self.below.covered);
        let wants = !self.frameworks.is_empty() || !self.pools.is_empty();
        ChildUpdate {
            name: self.name.clone(),
            claim: wants.then(|| self.claim()),
            withheld: (std::mem::replace(&mut self.withheld, kept.clone()), kept),
            covered: (
                std::mem::replace(&mut self.covered, covered.clone()),
                covered,
            ),
        }
    }

    /// Applies a child's update.
    pub(super) fn apply_child_update(&mut self, report: ChildUpdate, scale: &ShareBasis) {
        self.pools.set(&report.name, report.claim, scale);
        self.below
            .change(&report.name, &report.withheld, &report.covered);
    }

    /// Returns the node's rank among its siblings.
    pub(super) fn rank(&self, scale: &ShareBasis) -> DrfRank<ObjectName> {
        self.claim().dominant_rank(&self.name, scale)
    }

    /// Returns the allocation that exceeds the guarantees of the pool and its descendants.
    pub(super) fn beyond(&self) -> ExactSum {
        self.subtree.less(&self.covered)
    }

    /// Whether the pool withholds the resource for its own guarantee, and not only for its
    /// descendants'.
    pub(super) fn withholds_for_itself(&self, resource: &str) -> bool {
        !self.lends() && self.missing.get(resource) > 0
    }

    /// Returns the share of the pool's own frameworks, which compete with its children as one child
    /// of weight 1 (Mesos's `.` leaf).
    pub(super) fn direct_share(&self, scale: &ShareBasis) -> Ratio {
        scale.share(&self.direct).per_weight(1_000)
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
    /// `but` is true.
    pub(super) fn withholder(
        &self,
        resource: &str,
        but: impl Fn(&str) -> bool,
    ) -> Option<&ObjectName> {
        let mut keepers = self.withholders.get(resource)?.iter();
        keepers.find(|keeper| !but(keeper))
    }

    fn change(
        &mut self,
        pool: &ObjectName,
        kept: &(ExactSum, ExactSum),
        covered: &(ExactSum, ExactSum),
    ) {
        if covered.0 != covered.1 {
            self.covered.shrink(&covered.0);
            self.covered.grow(&covered.1);
        }
        if kept.0 == kept.1 {
            return;
        }
        self.withheld.shrink(&kept.0);
        self.withheld.grow(&kept.1);
        for (resource, _) in kept.0.iter() {
            if let Some(keepers) = self.withholders.get_mut(resource) {
                keepers.remove(pool);
                if keepers.is_empty() {
                    self.withholders.remove(resource);
                }
            }
        }
        for (resource, _) in kept.1.iter() {
            let keepers = self.withholders.entry(resource.clone()).or_default();
            keepers.insert(pool.clone());
        }
    }
}
