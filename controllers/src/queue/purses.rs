//! Which of its framework's pools pays for a task.

use std::cmp::Reverse;

use manifests::kinds::QueuePolicy;
use manifests::resources::Resources;

use super::rank::millionths;
use super::{Queue, Unit};
use crate::fairness::Shares;
use crate::ledger::lineage;
use crate::model::{Framework, Name};
use crate::world::World;

impl Queue {
    /// The pools that may pay for the unit, the one to try first first: that with most room C − ΣR, counted in what
    /// the unit needs most. C is the pool's limit, or all that there is; ΣR is what is placed there. Among equals, the
    /// framework's order counts. A pool whose reserve price is above the bid is left out; a gang bids what the least
    /// of its tasks bids.
    #[must_use]
    pub fn purses(
        world: &World,
        shares: &Shares,
        total: &Resources,
        framework: &Framework,
        unit: &Unit,
    ) -> Vec<Name> {
        let bid = unit.tasks.iter().map(|task| millionths(task.bid)).min();
        let own = framework.policy == Some(QueuePolicy::LimitedPrice);
        let affordable = |pool: &&Name| {
            world.usable_pool(framework, pool).is_some_and(|pool| {
                let priced = own || pool.policy == QueuePolicy::LimitedPrice;
                !priced || bid >= Some(millionths(pool.reserve_price))
            })
        };
        let pools = framework.all_pools().filter(affordable);
        let mut pools: Vec<Name> = pools.cloned().collect();
        let most = unit.tasks.first();
        let most = most.and_then(|task| task.shape.resources.dominant_share(total));
        if let Some((resource, _)) = most
            && pools.len() > 1
        {
            pools.sort_by_cached_key(|pool| Reverse(room(world, shares, total, pool, resource)));
        }
        pools
    }
}

/// How much of a resource a pool may still have: by all limits that hold for it, and, among pools that share the
/// tightest, by its own.
fn room(
    world: &World,
    shares: &Shares,
    total: &Resources,
    pool: &str,
    resource: &str,
) -> (i64, i64) {
    let limit = |pool: &str| world.pools.get(pool)?.limits.get(resource).copied();
    let left = |pool: &str, limit: i64| {
        let placed = shares.subtree(pool).get(resource).get();
        limit.saturating_sub(placed)
    };
    let all = total.get(resource).get();
    let own = left(pool, limit(pool).unwrap_or(all));
    let above = lineage(pool).skip(1);
    let above = above.filter_map(|above| Some(left(above, limit(above)?)));
    (above.fold(own, i64::min), own)
}
