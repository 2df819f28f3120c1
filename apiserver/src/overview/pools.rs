//! The pool tree of the overview: each pool's share beside its entitlement, guarantee and limit.

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_manifests::entitlement::{limit_share, pool_entitlements};
use stoa_manifests::kinds::ResourcePool;
use stoa_manifests::resources::{Milli, Ratio, ResourceList, Resources};
use stoa_objects::object;
use stoa_store::KvItem;

use crate::object_index::ObjectIndex;

/// All pools.
#[derive(Debug, Default)]
pub(crate) struct PoolIndex(BTreeMap<Box<[u8]>, ResourcePool>);

/// A pool. Shares are fractions of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PoolShare {
    name: String,
    weight: f64,
    share: f64,
    offered_share: f64,
    entitlement: f64,
    guarantee: f64,
    limit: Option<f64>,
    allocated: ResourceList,
    offered: ResourceList,
    guarantees: ResourceList,
    limits: ResourceList,
    running: i64,
    waiting: i64,
}

impl ObjectIndex for PoolIndex {
    fn set(&mut self, key: &[u8], item: Option<&KvItem>) {
        match item.and_then(|item| object::decode_as(&item.value)) {
            Some(pool) => self.0.insert(key.into(), pool),
            None => self.0.remove(key),
        };
    }

    fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.keys().map(|key| &**key)
    }
}

impl PoolIndex {
    /// The pools in a cluster with this total, each parent before its descendants.
    pub(crate) fn shares(&self, total: &Resources) -> Vec<PoolShare> {
        let entitlements = pool_entitlements(self.0.values(), total);
        let share = |pool| PoolShare::new(pool, &entitlements, total);
        let mut pools = Vec::from_iter(self.0.values().map(share));
        pools.sort_by(|a, b| a.name.split('.').cmp(b.name.split('.')));
        pools
    }
}

impl PoolShare {
    fn new(pool: &ResourcePool, entitlements: &BTreeMap<&str, f64>, total: &Resources) -> Self {
        let name = pool.metadata.name.clone().unwrap_or_default();
        let status = pool.status.clone().unwrap_or_default();
        let quota = pool.spec.quota.clone().unwrap_or_default();
        let share = status.dominant_share.and_then(|text| text.parse().ok());
        let share = share.filter(|share: &f64| share.is_finite()).unwrap_or(0.0);
        Self {
            weight: pool.current_weight(),
            share,
            offered_share: offered_share(&status.allocated, &status.offered, total).min(share),
            entitlement: entitlements.get(&*name).copied().unwrap_or_default(),
            guarantee: fractions(&quota.guarantees, total).fold(0.0, f64::max),
            limit: limit_share(pool, total),
            allocated: status.allocated,
            offered: status.offered,
            guarantees: quota.guarantees,
            limits: quota.limits,
            running: status.running,
            waiting: status.waiting,
            name,
        }
    }
}

/// Returns the part of its share that a pool would lose without its offers.
fn offered_share(allocated: &ResourceList, offered: &ResourceList, total: &Resources) -> f64 {
    let share = |held: &Resources| {
        let dominant = held.dominant_share(total);
        dominant.map_or(0.0, |(_, share)| share.to_f64())
    };
    let allocated = allocated.exact().unwrap_or_default();
    let kept = allocated.saturating_sub(&offered.exact().unwrap_or_default());
    share(&allocated) - share(&kept)
}

/// The fraction of the cluster that each amount is, up to 1.
fn fractions(amounts: &ResourceList, total: &Resources) -> impl Iterator<Item = f64> {
    amounts.iter().filter_map(|(name, amount)| {
        let all = total.get(stoa_manifests::resources::canonical(name));
        let amount: Milli = amount.to_string().parse().ok()?;
        Some(
            Ratio::new(amount.as_u128(), all.as_u128())?
                .to_f64()
                .min(1.0),
        )
    })
}
