//! Quota: limits that hold for a pool and everything below it, and guarantees that are served first and held back from
//! others.

use manifests::resources::{Milli, Resources};

use super::Shares;
use super::node::Node;
use super::sum::{Sum, milli};
use crate::ledger::{Ledger, is_within, lineage};
use crate::model::Name;

/// The limit that would be passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitHit {
    /// Whose limit.
    pub pool: Name,
    /// Of which resource.
    pub resource: String,
    /// The limit.
    pub limit: Milli,
    /// What the pool has.
    pub has: Milli,
    /// What it was to have besides.
    pub more: Milli,
}

impl Shares {
    /// Whether a pool may have `more`.
    ///
    /// # Errors
    /// The first limit, from the pool upwards, that would be passed.
    pub fn within_limits(&self, pool: &str, more: &Resources) -> Result<(), LimitHit> {
        self.check_limits(pool, more, |_, _| 0)
    }

    /// The same, with what reservations hold and nobody uses counted too. `reserved_for`: the pool for which `more` is
    /// reserved already, so that the limits from there upwards have counted it.
    ///
    /// # Errors
    /// The first limit, from the pool upwards, that would be passed.
    pub fn within_limits_with_reserved(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&Name>,
        more: &Resources,
    ) -> Result<(), LimitHit> {
        self.check_limits(pool, more, |above, resource| {
            unused(ledger, above, reserved_for, resource)
        })
    }

    fn check_limits(
        &self,
        pool: &str,
        more: &Resources,
        besides: impl Fn(&str, &str) -> u128,
    ) -> Result<(), LimitHit> {
        for node in self.upwards(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has = node.subtree.get(resource) + besides(&node.name, resource);
                let more = more.get(resource);
                if !more.is_zero() && has.saturating_add(more.wide()) > limit.wide() {
                    return Err(LimitHit {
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

    /// The part of `amount` that the limits of a pool and of those above it leave room for. `reserved_for` is as in
    /// [`Self::within_limits_with_reserved`].
    #[must_use]
    pub fn under_limits(
        &self,
        ledger: &Ledger,
        pool: &str,
        reserved_for: Option<&Name>,
        amount: &Resources,
    ) -> Resources {
        let mut clipped = amount.clone();
        for node in self.upwards(pool) {
            for (resource, limit) in node.pool.iter().flat_map(|pool| &pool.limits) {
                let limit = Milli::new(*limit).unwrap_or_default();
                let has =
                    node.subtree.get(resource) + unused(ledger, &node.name, reserved_for, resource);
                let room = limit.wide().saturating_sub(has);
                let least = clipped.get(resource).min(milli(room));
                clipped.set(resource, least);
            }
        }
        clipped
    }

    /// How much of one resource the pool may take out of `free`, which is all there is: within its limits, and beside what
    /// is kept for others.
    #[must_use]
    pub fn headroom(&self, pool: &str, resource: &str, free: Milli) -> Milli {
        let spare = free.wide().saturating_sub(self.kept_from(pool, resource));
        let rooms = self.upwards(pool).filter_map(|node| {
            let limit = Milli::new(*node.pool.as_ref()?.limits.get(resource)?);
            let limit = limit.unwrap_or_default().wide();
            Some(limit.saturating_sub(node.subtree.get(resource)))
        });
        milli(rooms.fold(spare, u128::min))
    }

    /// Whether the pool, or one above it, has less than it was promised, of everything that it was promised, and a smaller
    /// share than that promise is: what it asks for next is its own.
    #[must_use]
    pub fn is_owed(&self, pool: &str) -> bool {
        self.upwards(pool).any(|node| node.owed)
    }

    /// Whether anybody has less of anything than it was promised. If not, nothing is kept from anybody.
    #[must_use]
    pub fn owes(&self) -> bool {
        self.unmet > 0
    }

    /// What the pool was promised itself and has not, used or offered.
    #[must_use]
    pub fn missing(&self, pool: &str) -> Resources {
        let node = self.pools.get(pool);
        node.map_or_else(Resources::default, |node| node.missing.resources())
    }

    /// The part of `amount` that `pool` may take out of `free`, which is all there is.
    #[must_use]
    pub fn spare(&self, pool: &str, free: &Resources, amount: &Resources) -> Resources {
        let mut spare = amount.clone();
        for (resource, wanted) in amount.scalars() {
            let kept = self.kept_from(pool, resource);
            if kept > 0 {
                let left = free.get(resource).wide().saturating_sub(kept);
                spare.set(resource, milli(left).min(wanted));
            }
        }
        spare
    }

    /// The pool whose promise keeps `pool` from taking `amount` out of `free`: the highest in the tree, of those the
    /// first by name.
    #[must_use]
    pub fn keeper(&self, pool: &str, free: &Resources, amount: &Resources) -> Option<Name> {
        let spare = self.spare(pool, free, amount);
        let mut wanted = amount.scalars();
        let (short, _) = wanted.find(|(name, wanted)| spare.get(name) < *wanted)?;
        let mut path: Vec<&Node> = self.upwards(pool).chain(self.pools.get("")).collect();
        path.reverse();
        let mut keepers = path.into_iter().filter_map(|node| {
            let is_own = |keeper: &str| is_within(pool, keeper);
            node.below.keeper(short, is_own)
        });
        let mut keeper = keepers.next()?;
        while let Some(node) = self.pools.get(keeper)
            && !node.keeps_itself(short)
        {
            keeper = node.below.keeper(short, |_| false)?;
        }
        Some(keeper.clone())
    }

    /// What the pool has beyond what it, those above it and those below it are guaranteed: it was borrowed, and can be
    /// reclaimed.
    #[must_use]
    pub fn borrowed(&self, pool: &str) -> Resources {
        if !self.pools.contains_key(pool) {
            return Resources::default();
        }
        let beyond = self.upwards(pool).map(Node::beyond);
        let least = beyond.reduce(|least, next| least.min(&next));
        least
            .as_ref()
            .map_or_else(Resources::default, Sum::resources)
    }

    /// How much of the resource must stay free of `pool`: what others want kept, at each level beside its own way from
    /// the root, and right below it.
    fn kept_from(&self, pool: &str, resource: &str) -> u128 {
        let root = self.pools.get("");
        let all = root.map_or(0, |root| root.below.kept.get(resource));
        if all == 0 {
            return 0;
        }
        let (mut kept, mut own) = (all, 0);
        for node in self.upwards(pool) {
            kept += node.below.kept.get(resource);
            own += node.kept.get(resource);
        }
        kept.saturating_sub(own)
    }

    /// The pool and all above it, without the root.
    fn upwards(&self, pool: &str) -> impl Iterator<Item = &Node> {
        lineage(pool).filter_map(|name| self.pools.get(name))
    }
}

/// How much unused reserved resources take of the limit of `pool`; nothing if the request is a part of them.
fn unused(ledger: &Ledger, pool: &str, reserved_for: Option<&Name>, resource: &str) -> u128 {
    let is_part = reserved_for.is_some_and(|holder| is_within(holder, pool));
    let unused = ledger.unused_reserved(pool).filter(|_| !is_part);
    unused.map_or(0, |unused| unused.get(resource).wide())
}
