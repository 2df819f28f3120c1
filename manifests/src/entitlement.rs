//! The part of the cluster that each pool is entitled to. The overview, the preview of a weight,
//! `stoa top pools` and `stoa why` all show the figure of [`pool_entitlements`].

use std::collections::BTreeMap;

use crate::kinds::ResourcePool;
use crate::resources::{CPUS, Milli, Ratio, Resources, canonical};

/// What a pool's entitlement depends on.
#[derive(Clone, Copy, Debug)]
pub struct WeightedPool<'a> {
    /// The pool's name.
    pub name: &'a str,
    /// Its weight.
    pub weight: f64,
    /// Its running and waiting tasks, including those of its descendants.
    pub tasks: i64,
    /// The fraction of the cluster that it may not exceed.
    pub limit: Option<f64>,
}

/// The children of one pool that have tasks.
#[derive(Debug, Default)]
struct BusyChildren<'a> {
    weight: f64,
    tasks: i64,
    /// Those with a limit, in the order in which growing shares reach it.
    limited: Vec<WeightedPool<'a>>,
}

/// Returns each pool's fraction of a cluster with these resources, by the pool's name.
#[must_use]
pub fn pool_entitlements<'a>(
    pools: impl IntoIterator<Item = &'a ResourcePool>,
    total: &Resources,
) -> BTreeMap<&'a str, f64> {
    let mut pools = Vec::from_iter(pools.into_iter().map(|pool| WeightedPool::new(pool, total)));
    pools.sort_by_key(|pool| pool.name);
    let names = pools.iter().map(|pool| pool.name);
    names.zip(entitlements(&pools)).collect()
}

/// Returns the share at which the pool's limits stop it, if it keeps its present mix of resources.
/// A pool that holds nothing is taken to want only CPUs. So `gpus: 0` alone does not limit a share.
#[must_use]
pub fn limit_share(pool: &ResourcePool, total: &Resources) -> Option<f64> {
    let limits = &pool.spec.quota.as_ref()?.limits;
    let status = pool.status.as_ref();
    let held = status.and_then(|status| status.allocated.exact().ok());
    let mix = held.filter(|held| !held.is_zero());
    let mix = mix.unwrap_or_else(|| Resources::new([(CPUS, total.get(CPUS))]));
    let (_, share) = mix.dominant_share(total)?;

    let factors = limits.iter().filter_map(|(name, limit)| {
        let limit: Milli = limit.to_string().parse().ok()?;
        let held = mix.get(canonical(name));
        Ratio::new(limit.as_u128(), held.as_u128())
    });
    Some((share.to_f64() * factors.min()?.to_f64()).min(1.0))
}

/// Returns each pool's fraction of the cluster, in the order of `pools`, which must have each parent
/// before its descendants.
///
/// A parent's entitlement is divided by weight among its children that have tasks. What a child
/// cannot take because of its limit goes to the others. As in the allocator, a parent's own tasks
/// count as one more child of weight 1. A pool without tasks gets what it would be entitled to with
/// one.
#[must_use]
pub fn entitlements(pools: &[WeightedPool<'_>]) -> Vec<f64> {
    let mut busy = busy_children(pools);
    let mut parents: BTreeMap<&str, (f64, i64)> = BTreeMap::new();
    let entitlements = pools.iter().map(|pool| {
        let (whole, tasks) = parents.get(pool.parent()).copied().unwrap_or((1.0, 0));
        let siblings = busy.entry(pool.parent()).or_default();
        let idle_weight = if pool.tasks > 0 { 0.0 } else { pool.weight };
        let weights = siblings.weight + idle_weight + f64::from(tasks > siblings.tasks);
        let entitlement = pool.part_of(whole, weights, &siblings.limited);
        parents.insert(pool.name, (entitlement, pool.tasks));
        entitlement
    });
    entitlements.collect()
}

/// Groups the pools that have tasks by their parent's name.
fn busy_children<'a>(pools: &[WeightedPool<'a>]) -> BTreeMap<&'a str, BusyChildren<'a>> {
    let mut busy: BTreeMap<&str, BusyChildren<'_>> = BTreeMap::new();
    for pool in pools.iter().filter(|pool| pool.tasks > 0) {
        let children = busy.entry(pool.parent()).or_default();
        children.weight += pool.weight;
        children.tasks = children.tasks.saturating_add(pool.tasks);
        if pool.limit.is_some() {
            children.limited.push(*pool);
        }
    }
    for BusyChildren { limited, .. } in busy.values_mut() {
        limited.sort_by(|a, b| a.limit_per_weight().total_cmp(&b.limit_per_weight()));
    }
    busy
}

impl<'a> WeightedPool<'a> {
    fn new(pool: &'a ResourcePool, total: &Resources) -> Self {
        let status = pool.status.as_ref();
        Self {
            name: pool.metadata.name.as_deref().unwrap_or_default(),
            weight: pool.current_weight(),
            tasks: status.map_or(0, |status| status.running.saturating_add(status.waiting)),
            limit: limit_share(pool, total),
        }
    }

    /// Empty for a pool at the top.
    fn parent(&self) -> &'a str {
        self.name.rsplit_once('.').map_or("", |(parent, _)| parent)
    }

    fn bound(&self) -> f64 {
        self.limit.unwrap_or(f64::INFINITY)
    }

    fn limit_per_weight(&self) -> f64 {
        self.bound() / self.weight
    }

    /// Returns its part of `whole`, for which pools with these weights compete (water-filling).
    fn part_of(&self, mut whole: f64, mut weights: f64, limited: &[Self]) -> f64 {
        for sibling in limited {
            if sibling.limit_per_weight() >= self.limit_per_weight().min(whole / weights) {
                break;
            }
            whole -= sibling.bound();
            weights -= sibling.weight;
        }
        (whole * self.weight / weights).min(self.bound())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each pool has a name, a weight, limits, and what its one task holds. With `null` it is idle.
    fn entitled(pools: &Value) -> String {
        let pools = pools.as_array().unwrap().iter().map(|row| {
            let status = (!row[3].is_null()).then(|| json!({"running": 1, "allocated": row[3]}));
            let spec = json!({"weight": row[1], "quota": {"limits": row[2]}});
            let pool = json!({"metadata": {"name": row[0]}, "spec": spec, "status": status});
            serde_json::from_value::<ResourcePool>(pool).unwrap()
        });
        let pools = Vec::from_iter(pools);
        let total = json!({"cpus": 8, "mem": "8Gi", "gpus": 2});
        let total: crate::resources::ResourceList = serde_json::from_value(total).unwrap();
        let all = pool_entitlements(&pools, &total.exact().unwrap());
        Vec::from_iter(all.values().map(|part| format!("{part:.3}"))).join(" ")
    }

    #[test]
    fn what_a_limit_leaves_goes_to_the_siblings() {
        let one = json!({"cpus": 1});
        let pools = json!([["a", 3, {"cpu": 2}, one], ["b", 1, {}, one], ["idle", 2, {}, null]]);
        assert_eq!(entitled(&pools), "0.250 0.750 0.500");
        let pools =
            json!([["a", 1, one, one], ["b", 1, {"cpus": 3}, one], ["c", 1, {"cpus": 7}, one]]);
        assert_eq!(entitled(&pools), "0.125 0.375 0.500");
        let pools = json!([["a", 1, {"cpus": 4}, one], ["a.b", 1, {}, one]]);
        assert_eq!(entitled(&pools), "0.500 0.500");
    }

    #[test]
    fn a_limit_counts_for_the_resources_that_the_pool_holds() {
        let held = json!({"cpus": 1, "mem": "2Gi"});
        assert_eq!(entitled(&json!([["a", 1, {"gpus": 0}, held]])), "1.000");
        assert_eq!(entitled(&json!([["a", 1, {"cpus": 2}, held]])), "0.500");
        assert_eq!(entitled(&json!([["a", 1, {"cpus": 0}, null]])), "0.000");
    }
}
