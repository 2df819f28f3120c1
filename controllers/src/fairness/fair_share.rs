//! `FairShares`: the part of the cluster that the weights give each pool.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use stoa_manifests::entitlement::{WeightedPool, entitlements};
use stoa_manifests::resources::{CPUS, Resources};

use super::Shares;
use super::sum::to_milli;
use crate::model::ObjectName;

/// Each pool's fraction of the cluster. It is computed on first use, since that visits every pool.
#[derive(Debug, Default)]
pub(crate) struct FairShares(OnceCell<BTreeMap<ObjectName, f64>>);

impl FairShares {
    /// Returns what the pool would get if it and all pools that hold CPUs wanted everything.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a fraction of an amount"
    )]
    pub(crate) fn of(&self, shares: &Shares, pool: &str) -> Resources {
        let fraction = self.0.get_or_init(|| fractions(shares)).get(pool);
        let part = |all: i64| to_milli((all as f64 * fraction.unwrap_or(&0.0)).round() as u128);
        Resources::new(
            shares
                .total()
                .scalars()
                .map(|(name, all)| (name, part(all.get()))),
        )
    }
}

fn fractions(shares: &Shares) -> BTreeMap<ObjectName, f64> {
    let nodes = shares.pools.values().filter(|node| !node.name.is_empty());
    let pools = nodes.map(|node| WeightedPool {
        name: &node.name,
        weight: node.weight_milli() as f64 / 1_000.0,
        tasks: to_milli(node.subtree.get(CPUS)).get(),
        limit: None,
    });
    let pools: Vec<WeightedPool<'_>> = pools.collect();
    let names = pools.iter().map(|pool| ObjectName::from(pool.name));
    names.zip(entitlements(&pools)).collect()
}
