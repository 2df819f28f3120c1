//! Queries of the DRF order across the pool tree: who is served next, and who is ahead of whom.

use std::cmp::Ordering;

use manifests::resources::Ratio;

use super::node::PoolNode;
use super::order::DrfRank;
use super::{DrfPosition, Shares, parent_of};
use crate::ledger::self_and_ancestors;
use crate::model::{ObjectKey, ObjectName};

impl Shares {
    /// Returns the framework to serve next, and its pool. The result stays the same until that
    /// framework is charged or deactivated.
    pub(crate) fn next(&mut self) -> Option<(ObjectKey, ObjectName)> {
        let mut at = ObjectName::from("");
        loop {
            let node = self.pools.get_mut(&at)?;
            let own = node.frameworks.first(&self.basis);
            let child = node.pools.first(&self.basis);
            let direct = node.direct_share(&self.basis);
            at = match (own, child) {
                (Some(own), None) => return Some((own.client, at)),
                (Some(own), Some(child)) if !child.under_guarantee.0 && direct <= child.share => {
                    return Some((own.client, at));
                }
                (Some(_) | None, Some(child)) => child.client,
                (None, None) => return None,
            };
        }
    }

    /// Returns the pools that are ahead of `pool`, at the highest tree level where there are any.
    #[must_use]
    pub fn position(&self, pool: &str) -> DrfPosition {
        let mut position = DrfPosition {
            pool: (pool.into(), Ratio::ZERO),
            ahead: Vec::new(),
        };
        for (above, node) in self.levels(pool) {
            let own = node.rank(&self.basis);
            let mut ahead: Vec<DrfRank<ObjectName>> =
                above.pools.ahead_of(&own, &self.basis).collect();
            ahead.sort();
            let shown = |rank: DrfRank<ObjectName>| (rank.client, rank.share);
            position = DrfPosition {
                ahead: ahead.into_iter().map(shown).collect(),
                pool: shown(own),
            };
            if !position.ahead.is_empty() {
                break;
            }
        }
        position
    }

    /// Whether `own` would be served before `other` if only these two had demand. Both arguments
    /// are (framework, pool) pairs.
    #[must_use]
    pub(crate) fn is_served_before(
        &self,
        own: (&ObjectKey, &ObjectName),
        other: (&ObjectKey, &ObjectName),
    ) -> bool {
        let (ours, theirs) = (self.levels(own.1), self.levels(other.1));
        let mut levels = ours.iter().zip(&theirs);
        if let Some(((_, our), (_, their))) = levels.find(|(a, b)| !std::ptr::eq(a.1, b.1)) {
            return our.rank(&self.basis) < their.rank(&self.basis);
        }
        let direct = |levels: &[(&PoolNode, &PoolNode)]| {
            let last = levels.last();
            last.map_or(Ratio::ZERO, |(_, node)| node.direct_share(&self.basis))
        };
        let child = |levels: &[(&PoolNode, &PoolNode)], at: usize| {
            let node = levels.get(at);
            node.map_or(Ratio::ZERO, |(_, node)| node.rank(&self.basis).share)
        };
        match ours.len().cmp(&theirs.len()) {
            Ordering::Less => direct(&ours) <= child(&theirs, ours.len()),
            Ordering::Greater => child(&ours, theirs.len()) < direct(&theirs),
            Ordering::Equal => {
                let share = |of: (&ObjectKey, &ObjectName)| {
                    self.basis.share(&self.exact_allocation_in(of.0, of.1))
                };
                (share(own), own.0) < (share(other), other.0)
            }
        }
    }

    /// Returns the (parent, node) pairs on the path from the root to the pool.
    fn levels(&self, pool: &str) -> Vec<(&PoolNode, &PoolNode)> {
        let level = |name| Some((self.pools.get(parent_of(name)?)?, self.pools.get(name)?));
        let mut levels: Vec<_> = self_and_ancestors(pool).filter_map(level).collect();
        levels.reverse();
        levels
    }
}
