//! Guarantees: which requests fit within one, and what is withheld from other pools for it.

use stoa_manifests::resources::Resources;

use super::Shares;
use super::node::PoolNode;
use super::sum::{ExactSum, to_milli};
use crate::ledger::is_within;
use crate::model::ObjectName;

impl Shares {
    /// Returns those of the pool and its ancestors within whose guarantee `amount` fits, lowest
    /// first. What a pool keeps free for its other descendants counts as used.
    #[must_use]
    pub(crate) fn covering_pools(&self, pool: &str, amount: &Resources) -> Vec<&ObjectName> {
        if self.unmet == 0 {
            return Vec::new();
        }
        let request = ExactSum::from_resources(amount);
        let covering = self.self_and_ancestors(pool).filter(|node| {
            node.covers(&request, |resource| {
                node.nominated.get(resource) + self.withheld_in(&node.name, pool, resource)
            })
        });
        covering.map(|node| &node.name).collect()
    }

    /// Whether `amount` fits within what the pool's own guarantee leaves beside its allocation.
    #[must_use]
    pub(crate) fn fits_guarantee(&self, pool: &str, amount: &Resources) -> bool {
        self.fits_guarantee_after(pool, amount, &Resources::default())
    }

    /// Like [`Self::fits_guarantee`], once `freed` is no longer allocated.
    #[must_use]
    pub(crate) fn fits_guarantee_after(
        &self,
        pool: &str,
        amount: &Resources,
        freed: &Resources,
    ) -> bool {
        let freed = ExactSum::from_resources(freed);
        self.pools.get(pool).is_some_and(|node| {
            node.covers_beside(&ExactSum::from_resources(amount), |resource| {
                node.subtree
                    .get(resource)
                    .saturating_sub(freed.get(resource))
            })
        })
    }

    /// Returns [`Self::withheld_for`] of each pool that withholds anything.
    pub(crate) fn withheld_by_pool(&self) -> impl Iterator<Item = (&ObjectName, Resources)> {
        let root = self.pools.get("");
        let any = root.is_some_and(|root| !root.child_totals.withheld.is_empty());
        let nodes = any.then(|| self.pools.values()).into_iter().flatten();
        let nodes = nodes.filter(|node| !node.withheld.is_empty());
        nodes.map(|node| (&node.name, self.withheld_for(&node.name)))
    }

    /// Returns what the pool withholds beyond what its descendants withhold.
    #[must_use]
    pub(crate) fn withheld_for(&self, pool: &str) -> Resources {
        let own = self
            .pools
            .get(pool)
            .map(|node| node.withheld.saturating_sub(&node.child_totals.withheld));
        own.unwrap_or_default().to_resources()
    }

    /// Whether any pool is below its guarantee in any resource. If not, no capacity is withheld.
    #[must_use]
    pub(crate) fn has_unmet_guarantees(&self) -> bool {
        self.unmet > 0
    }

    /// Clamps `amount` to what `pool` may take from the cluster's `free` resources without
    /// violating other pools' guarantees.
    #[must_use]
    pub(crate) fn clamp_to_guarantees(
        &self,
        pool: &str,
        free: &Resources,
        amount: &Resources,
    ) -> Resources {
        let mut spare = amount.clone();
        for (resource, wanted) in amount.scalars() {
            let withheld = self.withheld_in("", pool, resource);
            if withheld > 0 {
                let left = free.get(resource).as_u128().saturating_sub(withheld);
                spare.set(resource, to_milli(left).min(wanted));
            }
        }
        spare
    }

    /// Returns the pool whose guarantee prevents `pool` from taking `amount` from `free`. If there
    /// are several, returns the one highest in the pool tree, with ties broken by name.
    #[must_use]
    pub(crate) fn withholder(
        &self,
        pool: &str,
        free: &Resources,
        amount: &Resources,
    ) -> Option<ObjectName> {
        let excess = self.withheld_excess(pool, free, amount);
        let (short, _) = excess.scalars().next()?;
        let mut path: Vec<&PoolNode> = self
            .self_and_ancestors(pool)
            .chain(self.pools.get(""))
            .collect();
        path.reverse();
        let mut withholders = path.into_iter().filter_map(|node| {
            let is_own = |withholder: &str| is_within(pool, withholder);
            node.child_totals.withholder(short, is_own)
        });
        let mut withholder = withholders.next()?;
        while let Some(node) = self.pools.get(withholder)
            && !node.withholds_for_itself(short)
        {
            withholder = node.child_totals.withholder(short, |_| false)?;
        }
        Some(withholder.clone())
    }

    /// Returns how much `amount` exceeds what `pool` may take from the cluster's `free` resources.
    /// A request that fits within a guarantee yields only to guarantees inside that pool.
    #[must_use]
    pub(crate) fn withheld_excess(
        &self,
        pool: &str,
        free: &Resources,
        amount: &Resources,
    ) -> Resources {
        let level = self
            .covering_pools(pool, amount)
            .first()
            .map_or("", |level| level);
        let excess = amount.scalars().filter_map(|(resource, wanted)| {
            let withheld = self.withheld_in(level, pool, resource);
            let excess = (withheld + wanted.as_u128()).saturating_sub(free.get(resource).as_u128());
            (withheld > 0).then(|| (resource, to_milli(excess)))
        });
        Resources::new(excess)
    }

    /// Returns how much of the resource the descendants of `level` withhold from `pool`, which is
    /// within `level`. The root's name is empty.
    pub(super) fn withheld_in(&self, level: &str, pool: &str, resource: &str) -> u128 {
        let top = self.pools.get(level);
        let all = top.map_or(0, |top| top.child_totals.withheld.get(resource));
        if all == 0 {
            return 0;
        }
        let mut withheld = all;
        let mut own = 0;
        for node in self
            .self_and_ancestors(pool)
            .take_while(|node| *node.name != *level)
        {
            withheld += node.child_totals.withheld.get(resource);
            own += node.withheld.get(resource);
        }
        withheld.saturating_sub(own)
    }
}
