//! Limits. A limit caps the allocation of a pool's subtree. Resources that preemption holds for
//! pending tasks count as allocated.

use stoa_manifests::resources::{Milli, Resources};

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

    /// Whether the pool may allocate `more` and still leave `held` under every limit that it shares
    /// with the pool `holder`.
    #[must_use]
    pub(crate) fn within_limits_besides(
        &self,
        pool: &str,
        more: &Resources,
        holder: &str,
        held: &Resources,
    ) -> bool {
        let besides = |level: &str, resource: &str| {
            if is_within(holder, level) {
                held.get(resource).as_u128()
            } else {
                0
            }
        };
        self.check_limits(pool, more, besides).is_ok()
    }

    /// Whether the pool may allocate `more` after `planned`, which has an amount for each pool and
    /// includes those of its descendants.
    #[must_use]
    pub(crate) fn within_limits_after(
        &self,
        pool: &str,
        more: &Resources,
        planned: &std::collections::BTreeMap<ObjectName, Resources>,
    ) -> bool {
        let besides = |level: &str, resource: &str| {
            planned
                .get(level)
                .map_or(0, |all| all.get(resource).as_u128())
        };
        self.check_limits(pool, more, besides).is_ok()
    }

    /// Returns by how much `more` would exceed the limits of the pool and of each ancestor, lowest
    /// first.
    #[must_use]
    pub(crate) fn limit_excess(
        &self,
        pool: &str,
        more: &Resources,
    ) -> Vec<(ObjectName, Resources)> {
        let levels = self.self_and_ancestors(pool).filter_map(|node| {
            let limits = node.pool.iter().flat_map(|pool| &pool.limits);
            let limits = limits.filter(|(resource, _)| !more.get(resource).is_zero());
            let excess = Resources::new(limits.map(|(resource, limit)| {
                let has = node.subtree.get(resource) + node.nominated.get(resource);
                let limit = Milli::new(*limit).unwrap_or_default().as_u128();
                let excess = (has + more.get(resource).as_u128()).saturating_sub(limit);
                (resource.as_str(), to_milli(excess))
            }));
            (!excess.is_zero()).then(|| (node.name.clone(), excess))
        });
        levels.collect()
    }

    /// Makes the past usage of each pool count what is reserved for it and unused, from now on.
    pub(crate) fn update_reserved(&mut self, ledger: &Ledger) {
        if self.reserved.iter().eq(ledger.all_unused_reserved()) {
            return;
        }
        let all = ledger
            .all_unused_reserved()
            .map(|(pool, unused)| (pool.clone(), unused.clone()));
        let before = std::mem::replace(&mut self.reserved, all.collect());
        for pool in before.keys().chain(self.reserved.keys()) {
            if let Some(node) = self.pools.get_mut(pool) {
                node.accrue(self.now);
                node.reserved = self
                    .reserved
                    .get(pool)
                    .map(ExactSum::from_resources)
                    .unwrap_or_default();
            }
        }
    }

    /// Adds resources that preemption holds for a pending task of the pool, or removes them.
    pub(crate) fn nominate(&mut self, pool: &str, amount: &Resources, is_add: bool) {
        let amount = ExactSum::from_resources(amount);
        for name in self_and_ancestors(pool) {
            if let Some(node) = self.pools.get_mut(name) {
                node.nominated.add_or_sub(&amount, is_add);
            }
        }
        self.propagate(pool);
        self.has_released_nomination |= !is_add;
    }

    /// Whether a nomination has ended since the last call, and so left more under the limits.
    pub(crate) fn take_released_nomination(&mut self) -> bool {
        std::mem::take(&mut self.has_released_nomination)
    }

    /// Whether the limits have headroom for all that is nominated, in the resources of `amount`.
    #[must_use]
    pub(crate) fn is_nominated_within_limits(&self, pool: &str, amount: &Resources) -> bool {
        let excess = self.limit_excess(pool, amount);
        excess.iter().all(|(_, excess)| amount.contains(excess))
    }

    /// Returns what preemption holds for pending tasks of the pool and its descendants.
    #[must_use]
    pub(crate) fn nominated(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.nominated.to_resources())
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
                let has = node.subtree.get(resource)
                    + node.nominated.get(resource)
                    + besides(&node.name, resource);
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
                    + node.nominated.get(resource)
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
            .saturating_sub(self.withheld_in("", pool, resource));
        let remaining = self.self_and_ancestors(pool).filter_map(|node| {
            let limit = Milli::new(*node.pool.as_ref()?.limits.get(resource)?);
            let limit = limit.unwrap_or_default().as_u128();
            Some(limit.saturating_sub(node.subtree.get(resource)))
        });
        to_milli(remaining.fold(spare, u128::min))
    }

    /// Returns the pool and its ancestors, excluding the root.
    pub(super) fn self_and_ancestors(&self, pool: &str) -> impl Iterator<Item = &PoolNode> {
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
    if is_part {
        return 0;
    }
    let unused = ledger.unused_reserved(pool);
    unused.map_or(0, |unused| unused.get(resource).as_u128())
}
