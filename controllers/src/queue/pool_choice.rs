//! Chooses which of a framework's pools is charged for a task.

use std::cmp::Reverse;

use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use super::{SchedulingQueue, SchedulingUnit};
use crate::fairness::Shares;
use crate::ledger::self_and_ancestors;
use crate::model::{CachedFramework, ObjectName};
use crate::object_cache::{ObjectCache, meets_price};

impl SchedulingQueue {
    /// Returns the pools that may be charged for the scheduling unit, best first. The best pool has
    /// the most headroom in the unit's dominant resource. Headroom is C − ΣR, where C is the pool's
    /// limit (or the cluster total) and ΣR is its allocation. Pools with equal headroom stay in the
    /// order in which the framework lists them.
    ///
    /// A pool is excluded if its reserve price exceeds the unit's bid. A gang's bid is the lowest
    /// bid among its tasks.
    #[must_use]
    pub(crate) fn candidate_pools(
        cache: &ObjectCache,
        shares: &Shares,
        total: &Resources,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
    ) -> Vec<ObjectName> {
        let affordable = |pool: &&ObjectName| {
            if framework.scheduler == Scheduler::External && !is_wanted(framework, unit, pool) {
                return false;
            }
            cache.usable_pool(framework, pool).is_some_and(|pool| {
                unit.tasks
                    .iter()
                    .all(|task| meets_price(framework, pool, task))
            })
        };
        let pools = framework.all_pools().filter(affordable);
        let mut pools: Vec<ObjectName> = pools.cloned().collect();
        let dominant = unit.tasks.first();
        let dominant = dominant.and_then(|task| task.shape.resources.dominant_share(total));
        if let Some((resource, _)) = dominant
            && pools.len() > 1
        {
            pools
                .sort_by_cached_key(|pool| Reverse(headroom(cache, shares, total, pool, resource)));
        }
        pools
    }
}

/// Whether an external scheduler wants the unit in this pool. Suppression applies only to offers.
fn is_wanted(framework: &CachedFramework, unit: &SchedulingUnit, pool: &ObjectName) -> bool {
    if !unit.is_chosen() && framework.demand.suppressed_pools.contains(pool) {
        return false;
    }
    // A gang is charged to one pool, so the first that one of its tasks names applies.
    let mut named = unit
        .tasks
        .iter()
        .filter_map(|task| task.choice.as_ref()?.pool.as_ref());
    named.next().is_none_or(|named| named == pool)
}

/// Returns two measures of the pool's headroom in one resource. The first applies the limits of the
/// pool and its ancestors. The second, used as a tie-breaker, applies only the pool's own limit.
fn headroom(
    cache: &ObjectCache,
    shares: &Shares,
    total: &Resources,
    pool: &str,
    resource: &str,
) -> (i64, i64) {
    let limit = |pool: &str| cache.pools.get(pool)?.limits.get(resource).copied();
    let left = |pool: &str, limit: i64| {
        let placed = shares.subtree_allocation(pool).get(resource).get();
        limit.saturating_sub(placed)
    };
    let all = total.get(resource).get();
    let own = left(pool, limit(pool).unwrap_or(all));
    let above = self_and_ancestors(pool).skip(1);
    let above = above.filter_map(|above| Some(left(above, limit(above)?)));
    (above.fold(own, i64::min), own)
}
