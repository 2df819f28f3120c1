//! Quota. A limit caps the allocation of a pool's subtree. A pool below its guarantee is served
//! first, and the unmet part is withheld from other pools.

use manifests::resources::{Milli, Resources};

use super::Shares;
use super::node::PoolNode;
use super::sum::{ExactSum, to_milli};
use crate::ledger::{Ledger, is_within, self_and_ancestors};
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
    pub used: Milli,
    /// The additional amount requested.
    pub requested: Milli,
}

impl Shares {
    /// Checks whether the pool may allocate `more`.
    ///
    /// # Errors
    /// Returns the first limit that would be exceeded, checking the pool first and then its
    /// ancestors.
    pub(crate) fn within_limits(&self, pool: &str, more: &Resources) -> Result<(), LimitExceeded> {
        self.check_limits(pool, more, |_, _| 0)
    }

    /// Like `within_limits`, but also counts unused reserved resources. `reserved_for` is the pool
    /// for which `more` is already reserved. The limits of that pool and its ancestors have already
    /// counted the reservation.
    ///
    /// # Errors
    /// Returns the first limit that would be exceeded, checking the pool first and then its
    /// ancestors.
    pub(crate) fn within_limits_with_reserved(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&ObjectName>,
        more: &Resources,
    ) -> Result<(), LimitExceeded> {
        self.check_limits(pool, more, |above, resource| {
            unused_reserved(ledger, above, reserved_for, resource)
        })
    }

    fn check_limits(
        &self,
        pool: &str,
        requested: &Resources,
        besides: impl Fn(&str, &str) -> u128,
    ) -> Result<(), LimitExceeded> {
        for node in self.self_and_ancestors(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has = node.subtree.get(resource) + besides(&node.name, resource);
                let requested = requested.get(resource);
                if !requested.is_zero() && has.saturating_add(requested.as_u128()) > limit.as_u128()
                {
                    return Err(LimitExceeded {
                        pool: node.name.clone(),
                        resource: resource.clone(),
                        limit,
                        used: to_milli(has),
                        requested,
                    });
                }
            }
        }
        Ok(())
    }

    /// Clamps `amount` to the limits of the pool and its ancestors. `reserved_for` is as in
    /// [`Self::within_limits_with_reserved`].
    #[must_use]
    pub(crate) fn clamp_to_limits(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&ObjectName>,
        amount: &Resources,
    ) -> Resources {
        let mut clipped = amount.clone();
        for node in self.self_and_ancestors(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has = node.subtree.get(resource)
                    + unused_reserved(ledger, &node.name, reserved_for, resource);
                let capacity = limit.as_u128().saturating_sub(has);
                let min = clipped.get(resource).min(to_milli(capacity));
                clipped.set(resource, min);
            }
        }
        clipped
    }

    /// Returns how much of a resource the pool may take from the cluster's `free` amount, given its
    /// limits and the guarantees of other pools.
    #[must_use]
    pub(crate) fn headroom(&self, pool: &str, resource: &str, free: Milli) -> Milli {
        let spare = free
            .as_u128()
            .saturating_sub(self.withheld_from(pool, resource));
        let remaining = self.self_and_ancestors(pool).filter_map(|node| {
            let limit = Milli::new(*node.pool.as_ref()?.limits.get(resource)?);
            let limit = limit.unwrap_or_default().as_u128();
            Some(limit.saturating_sub(node.subtree.get(resource)))
        });
        to_milli(remaining.fold(spare, u128::min))
    }

    /// Whether the pool is served first because it or an ancestor is below its guarantee, both in
    /// every guaranteed resource and in dominant share.
    #[must_use]
    pub(crate) fn is_under_guarantee(&self, pool: &str) -> bool {
        self.self_and_ancestors(pool)
            .any(|node| node.under_guarantee)
    }

    /// Whether any pool is below its guarantee in any resource. If not, no capacity is withheld.
    #[must_use]
    pub(crate) fn has_unmet_guarantees(&self) -> bool {
        self.unmet > 0
    }

    /// Returns the part of the pool's own guarantee that is neither used nor offered.
    #[must_use]
    pub fn unmet_guarantee(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.missing.to_resources())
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
            let withheld = self.withheld_from(pool, resource);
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
        let spare = self.clamp_to_guarantees(pool, free, amount);
        let mut wanted = amount.scalars();
        let (short, _) = wanted.find(|(name, wanted)| spare.get(name) < *wanted)?;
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

    /// Returns the part of the pool's allocation that is not covered by a guarantee of the pool,
    /// its ancestors or its descendants. This part is borrowed and can be reclaimed.
    #[must_use]
    pub(crate) fn borrowed(&self, pool: &str) -> Resources {
        if !self.pools.contains_key(pool) {
            return Resources::default();
        }
        let beyond = self
            .self_and_ancestors(pool)
            .map(PoolNode::excess_over_guarantees);
        let min = beyond.reduce(|min, next| min.min(&next));
        min.as_ref()
            .map_or_else(Resources::default, ExactSum::to_resources)
    }

    /// Returns how much of the resource is withheld from `pool` by its children, its siblings and
    /// its ancestors' siblings.
    fn withheld_from(&self, pool: &str, resource: &str) -> u128 {
        let root = self.pools.get("");
        let all = root.map_or(0, |root| root.child_totals.withheld.get(resource));
        if all == 0 {
            return 0;
        }
        let (mut withheld, mut own) = (all, 0);
        for node in self.self_and_ancestors(pool) {
            withheld += node.child_totals.withheld.get(resource);
            own += node.withheld.get(resource);
        }
        withheld.saturating_sub(own)
    }

    /// Returns the pool and its ancestors, excluding the root.
    fn self_and_ancestors(&self, pool: &str) -> impl Iterator<Item = &PoolNode> {
        self_and_ancestors(pool).filter_map(|name| self.pools.get(name))
    }
}

/// Returns the unused reserved amount that counts against the limit of `pool`. Returns zero if the
/// request itself uses a reservation of `pool` or a descendant (`reserved_for`).
fn unused_reserved(
    ledger: &Ledger,
    pool: &str,
    reserved_for: Option<&ObjectName>,
    resource: &str,
) -> u128 {
    let is_part = reserved_for.is_some_and(|holder| is_within(holder, pool));
    let unused = ledger.unused_reserved(pool).filter(|_| !is_part);
    unused.map_or(0, |unused| unused.get(resource).as_u128())
}
