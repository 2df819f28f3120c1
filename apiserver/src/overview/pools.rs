//! The pool tree of the overview: each pool's share beside its entitlement, guarantee and limit.

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_manifests::entitlement::{WeightedPool, entitlements};
use stoa_manifests::kinds::ResourcePool;
use stoa_manifests::resources::{Milli, Ratio, ResourceList, Resources};
use stoa_objects::object;
use stoa_store::KvItem;

use crate::object_index::ObjectIndex;

/// All pools.
#[derive(Debug, Default)]
pub(crate) struct PoolIndex(BTreeMap<Box<[u8]>, PoolShare>);

/// A pool. Shares are fractions of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct PoolShare {
    name: String,
    weight: f64,
    share: f64,
    entitlement: f64,
    guarantee: f64,
    limit: Option<f64>,
    allocated: ResourceList,
    guarantees: ResourceList,
    limits: ResourceList,
    running: i64,
    waiting: i64,
}

impl ObjectIndex for PoolIndex {
    fn set(&mut self, key: &[u8], item: Option<&KvItem>) {
        match item.and_then(|item| object::decode_as(&item.value)) {
            Some(pool) => self.0.insert(key.into(), PoolShare::new(pool)),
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
        let mut pools: Vec<PoolShare> = self.0.values().cloned().collect();
        pools.sort_by(|a, b| a.name.split('.').cmp(b.name.split('.')));
        let entitlements = entitlements(&Vec::from_iter(pools.iter().map(PoolShare::weighted)));
        for (pool, entitlement) in pools.iter_mut().zip(entitlements) {
            pool.entitlement = entitlement;
            pool.guarantee = fractions(&pool.guarantees, total).fold(0.0, f64::max);
            pool.limit = fractions(&pool.limits, total).reduce(f64::min);
        }
        pools
    }
}

impl PoolShare {
    fn new(pool: ResourcePool) -> Self {
        let status = pool.status.unwrap_or_default();
        let quota = pool.spec.quota.unwrap_or_default();
        let share = status.dominant_share.and_then(|text| text.parse().ok());
        Self {
            name: pool.metadata.name.unwrap_or_default(),
            weight: pool
                .spec
                .weight_range
                .and(status.weight)
                .unwrap_or(pool.spec.weight),
            share: share.filter(|share: &f64| share.is_finite()).unwrap_or(0.0),
            allocated: status.allocated,
            guarantees: quota.guarantees,
            limits: quota.limits,
            running: status.running,
            waiting: status.waiting,
            ..Self::default()
        }
    }

    fn weighted(&self) -> WeightedPool<'_> {
        WeightedPool {
            name: &self.name,
            weight: self.weight,
            tasks: self.running.saturating_add(self.waiting),
        }
    }
}

/// The fraction of the cluster that each amount is, up to 1. A limit of 0 is a limit too.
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
