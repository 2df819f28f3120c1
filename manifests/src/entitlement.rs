//! The part of the cluster that each pool's weight entitles it to, as the overview and `why` show it.

use std::collections::BTreeMap;

/// What a pool's entitlement depends on.
#[derive(Clone, Copy, Debug)]
pub struct WeightedPool<'a> {
    /// The pool's name.
    pub name: &'a str,
    /// Its weight.
    pub weight: f64,
    /// Its running and waiting tasks, including those of its descendants.
    pub tasks: i64,
}

impl<'a> WeightedPool<'a> {
    /// Empty for a pool at the top.
    fn parent(&self) -> &'a str {
        self.name.rsplit_once('.').map_or("", |(parent, _)| parent)
    }
}

/// Returns each pool's fraction of the cluster, in the order of `pools`, which must have each parent
/// before its descendants.
///
/// A parent's entitlement is divided by weight among its children that have tasks. As in the
/// allocator, a parent's own tasks count as one more child of weight 1. A pool without tasks gets
/// what it would be entitled to with one.
#[must_use]
pub fn entitlements(pools: &[WeightedPool<'_>]) -> Vec<f64> {
    let mut busy_children: BTreeMap<&str, (f64, i64)> = BTreeMap::new();
    for pool in pools.iter().filter(|pool| pool.tasks > 0) {
        let (weight, tasks) = busy_children.entry(pool.parent()).or_default();
        (*weight, *tasks) = (*weight + pool.weight, tasks.saturating_add(pool.tasks));
    }
    let mut parents: BTreeMap<&str, (f64, i64)> = BTreeMap::new();
    let entitlements = pools.iter().map(|pool| {
        let (whole, tasks) = parents.get(pool.parent()).copied().unwrap_or((1.0, 0));
        let children = busy_children.get(pool.parent());
        let (busy_weight, child_tasks) = children.copied().unwrap_or_default();
        let idle_weight = if pool.tasks > 0 { 0.0 } else { pool.weight };
        let weights = busy_weight + idle_weight + f64::from(tasks > child_tasks);
        let entitlement = whole * pool.weight / weights;
        parents.insert(pool.name, (entitlement, pool.tasks));
        entitlement
    });
    entitlements.collect()
}
