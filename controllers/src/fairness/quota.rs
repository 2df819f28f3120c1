//! Quota: limits cap a pool's subtree; guarantees are served first and withheld from other pools.

use manifests::resources::{Milli, Resources};

use super::Shares;
use super::node::PoolNode;
use super::sum::{ExactSum, milli};
use crate::ledger::{Ledger, is_within, lineage};
use crate::model::ObjectName;

/// A limit that a request would exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LimitExceeded {
    /// The pool that sets the limit.
    pub pool: ObjectName,
    /// The limited resource.
    pub resource: String,
    /// The limit.
    pub limit: Milli,
    /// The pool's current usage.
    pub has: Milli,
    /// The additional amount requested.
    pub more: Milli,
}

impl Shares {
    /// Checks whether the pool may allocate `more`.
    ///
    /// # Errors
    /// Returns the first limit that would be exceeded, from the pool upwards.
    pub(crate) fn within_limits(&self, pool: &str, more: &Resources) -> Result<(), LimitExceeded> {
        self.check_limits(pool, more, |_, _| 0)
    }

    /// Like `within_limits`, but also counts unused reserved resources. `reserved_for` is the pool
    /// for which `more` is already reserved; the limits of that pool and its ancestors have already
    /// counted it.
    ///
    /// # Errors
    /// Returns the first limit that would be exceeded, from the pool upwards.
    pub(crate) fn within_limits_with_reserved(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&ObjectName>,
        more: &Resources,
    ) -> Result<(), LimitExceeded> {
        self.check_limits(pool, more, |above, resource| {
            unused(ledger, above, reserved_for, resource)
        })
    }

    fn check_limits(
        &self,
        pool: &str,
        more: &Resources,
        besides: impl Fn(&str, &str) -> u128,
    ) -> Result<(), LimitExceeded> {
        for node in self.upwards(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has = node.subtree.get(resource) + besides(&node.name, resource);
                let more = more.get(resource);
                if !more.is_zero() && has.saturating_add(more.wide()) > limit.wide() {
                    return Err(LimitExceeded {
                        pool: node.name.clone(),
                        resource: resource.clone(),
                        limit,
                        has: milli(has),
                        more,
                    });
                }
            }
        }
        Ok(())
    }

    /// Clamps `amount` to the limits of the pool and its ancestors. `reserved_for` is as in
    /// [`Self::within_limits_with_reserved`].
    #[must_use]
    pub(crate) fn under_limits(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&ObjectName>,
        amount: &Resources,
    ) -> Resources {
        let mut clipped = amount.clone();
        for node in self.upwards(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has =
                    node.subtree.get(resource) + unused(ledger, &node.name, reserved_for, resource);
                let capacity = limit.wide().saturating_sub(has);
                let least = clipped.get(resource).min(milli(capacity));
                clipped.set(resource, least);
            }
        }
        clipped
    }

    /// Returns how much of a resource the pool may take from the cluster's `free` amount, given its
    /// limits and the guarantees of other pools.
    #[must_use]
    pub(crate) fn headroom(&self, pool: &str, resource: &str, free: Milli) -> Milli {
        let spare = free
            .wide()
            .saturating_sub(self.withheld_from(pool, resource));
        let remaining = self.upwards(pool).filter_map(|node| {
            let limit = Milli::new(*node.pool.as_ref()?.limits.get(resource)?);
            let limit = limit.unwrap_or_default().wide();
            Some(limit.saturating_sub(node.subtree.get(resource)))
        });
        milli(remaining.fold(spare, u128::min))
    }

    /// Whether the pool or an ancestor is below its guarantee in every guaranteed resource and in
    /// dominant share, and so is served first.
    #[must_use]
    pub(crate) fn is_under_guarantee(&self, pool: &str) -> bool {
        self.upwards(pool).any(|node| node.under_guarantee)
    }

    /// Whether any pool is below its guarantee in any resource. If not, no capacity is withheld.
    #[must_use]
    pub(crate) fn has_unmet_guarantees(&self) -> bool {
        self.unmet > 0
    }

    /// Returns the part of the pool's own guarantee that is neither used nor offered.
    #[must_use]
    pub fn missing(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.missing.resources())
    }

    /// Clamps `amount` to what `pool` may take from the cluster's `free` resources without
    /// violating other pools' guarantees.
    #[must_use]
    pub(crate) fn spare(&self, pool: &str, free: &Resources, amount: &Resources) -> Resources {
        let mut spare = amount.clone();
        for (resource, wanted) in amount.scalars() {
            let kept = self.withheld_from(pool, resource);
            if kept > 0 {
                let left = free.get(resource).wide().saturating_sub(kept);
                spare.set(resource, milli(left).min(wanted));
            }
        }
        spare
    }

    /// Returns the pool whose guarantee prevents `pool` from taking `amount` from `free`: the
    /// highest in the tree, then the first by name.
    #[must_use]
    pub(crate) fn withholder(
        &self,
        pool: &str,
        free: &Resources,
        amount: &Resources,
    ) -> Option<ObjectName> {
        let spare = self.spare(pool, free, amount);
        let mut wanted = amount.scalars();
        let (short, _) = wanted.find(|(name, wanted)| spare.get(name) < *wanted)?;
        let mut path: Vec<&PoolNode> = self.upwards(pool).chain(self.pools.get("")).collect();
        path.reverse();
        let mut keepers = path.into_iter().filter_map(|node| {
            let is_own = |keeper: &str| is_within(pool, keeper);
            node.below.withholder(short, is_own)
        });
        let mut keeper = keepers.next()?;
        while let Some(node) = self.pools.get(keeper)
            && !node.withholds_for_itself(short)
        {
            keeper = node.below.withholder(short, |_| false)?;
        }
        Some(keeper.clone())
    }

    /// Returns the pool's allocation beyond the guarantees of itself, its ancestors and its
    /// descendants. This part is borrowed and can be reclaimed.
    #[must_use]
    pub(crate) fn borrowed(&self, pool: &str) -> Resources {
        if !self.pools.contains_key(pool) {
            return Resources::default();
        }
        let beyond = self.upwards(pool).map(PoolNode::beyond);
        let least = beyond.reduce(|least, next| least.min(&next));
        least
            .as_ref()
            .map_or_else(Resources::default, ExactSum::resources)
    }

    /// Returns how much of the resource is withheld from `pool` by its children, its siblings and
    /// its ancestors' siblings.
    fn withheld_from(&self, pool: &str, resource: &str) -> u128 {
        let root = self.pools.get("");
        let all = root.map_or(0, |root| root.below.withheld.get(resource));
        if all == 0 {
            return 0;
        }
        let (mut kept, mut own) = (all, 0);
        for node in self.upwards(pool) {
            kept += node.below.withheld.get(resource);
            own += node.withheld.get(resource);
        }
        kept.saturating_sub(own)
    }

    /// Returns the pool and its ancestors, excluding the root.
    fn upwards(&self, pool: &str) -> impl Iterator<Item = &PoolNode> {
        lineage(pool).filter_map(|name| self.pools.get(name))
    }
}

/// Returns the unused reserved amount that counts against the limit of `pool`, or zero if the
/// request itself draws on it.
fn unused(ledger: &Ledger, pool: &str, reserved_for: Option<&ObjectName>, resource: &str) -> u128 {
    let is_part = reserved_for.is_some_and(|holder| is_within(holder, pool));
    let unused = ledger.unused_reserved(pool).filter(|_| !is_part);
    unused.map_or(0, |unused| unused.get(resource).wide())
}
