//! `FairShares`: the part of the cluster that the weights give each pool.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use manifests::resources::Resources;

use super::node::PoolNode;
use super::sum::to_milli;
use super::{Shares, parent_of};
use crate::model::ObjectName;

/// The sum of the weights of the children that hold resources, by parent. It is computed on first
/// use, since that visits every pool.
#[derive(Debug, Default)]
pub(crate) struct FairShares(OnceCell<BTreeMap<ObjectName, u128>>);

/// The weight of a pool's own frameworks among its children, and of a name without a pool.
const DEFAULT_WEIGHT: u128 = 1_000;

fn weight(node: &PoolNode) -> u128 {
    node.pool
        .as_ref()
        .map_or(DEFAULT_WEIGHT, |pool| pool.weight_milli.into())
}

impl FairShares {
    /// Returns what the pool would get if it and all pools that hold resources wanted everything.
    #[must_use]
    pub(crate) fn of(&self, shares: &Shares, pool: &str) -> Resources {
        let sums = self.0.get_or_init(|| weights_by_parent(shares));
        shares
            .self_and_ancestors(pool)
            .fold(shares.total().clone(), |part, node| {
                let others = parent_of(&node.name)
                    .and_then(|parent| sums.get(parent))
                    .copied();
                let own = weight(node);
                let all = others.unwrap_or(0) + if node.subtree.is_empty() { own } else { 0 };
                let parts = part
                    .scalars()
                    .map(|(name, amount)| (name, to_milli(amount.as_u128() * own / all.max(own))));
                Resources::new(parts)
            })
    }
}

fn weights_by_parent(shares: &Shares) -> BTreeMap<ObjectName, u128> {
    let mut sums = BTreeMap::new();
    for node in shares
        .pools
        .values()
        .filter(|node| !node.subtree.is_empty())
    {
        if let Some(parent) = parent_of(&node.name) {
            *sums.entry(parent.into()).or_default() += weight(node);
        }
        if !node.direct.is_empty() {
            *sums.entry(node.name.clone()).or_default() += DEFAULT_WEIGHT;
        }
    }
    sums
}
