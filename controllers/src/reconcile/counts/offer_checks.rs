//! `OfferCheckQueue`: the external frameworks whose `Offered` condition must be recomputed. Each
//! check may scan all agents, so only a few run per pass, round-robin.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use stoa_manifests::kinds::Scheduler;

use crate::model::{CachedFramework, ObjectKey, ObjectName};
use crate::object_cache::ObjectDelta;

/// Maximum number of agents scanned per pass. Scanning this many takes a few tens of milliseconds.
const AGENTS_MAX: usize = 200_000;

/// Minimum and maximum number of frameworks checked per pass.
const FRAMEWORKS_PER_PASS: (usize, usize) = (4, 500);

/// The frameworks whose `Offered` condition is due for a check.
#[derive(Debug, Default)]
pub(super) struct OfferCheckQueue {
    /// All external frameworks.
    externals: BTreeSet<ObjectKey>,
    /// All frameworks, indexed by each of their pools.
    frameworks_by_pool: BTreeMap<ObjectName, BTreeSet<ObjectKey>>,
    marked: BTreeSet<ObjectKey>,
    /// Number of external frameworks left in the current round-robin sweep.
    sweep_remaining: usize,
    /// The framework that the sweep checked last.
    last: Option<ObjectKey>,
}

impl OfferCheckQueue {
    /// Handles the creation, change or deletion of a framework.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedFramework>) {
        if let Some(old) = &delta.old {
            for pool in old.all_pools() {
                let users = self.frameworks_by_pool.get_mut(pool);
                let is_last = users.is_some_and(|users| {
                    users.remove(&old.key);
                    users.is_empty()
                });
                if is_last {
                    self.frameworks_by_pool.remove(pool);
                }
            }
        }
        let Some(new) = &delta.new else {
            let gone = &delta.latest().key;
            self.externals.remove(gone);
            self.marked.remove(gone);
            return;
        };
        for pool in new.all_pools() {
            let users = self.frameworks_by_pool.entry(pool.clone()).or_default();
            users.insert(new.key.clone());
        }
        if new.scheduler == Scheduler::External {
            self.externals.insert(new.key.clone());
        } else {
            self.externals.remove(&new.key);
        }
        self.mark(&new.key);
    }

    /// Returns the frameworks that list the pool.
    pub(super) fn frameworks_in(&self, pool: &ObjectName) -> Vec<ObjectKey> {
        let users = self.frameworks_by_pool.get(pool).into_iter().flatten();
        users.cloned().collect()
    }

    /// Marks an external framework for a check.
    pub(super) fn mark(&mut self, framework: &ObjectKey) {
        if self.externals.contains(framework) {
            self.marked.insert(framework.clone());
        }
    }

    /// Starts a sweep that rechecks every external framework. The resources that one framework had
    /// not declined may since have been taken by another.
    pub(super) fn mark_all(&mut self) {
        self.sweep_remaining = self.externals.len();
    }

    /// Whether any check is due.
    pub(super) fn has_work(&self) -> bool {
        self.sweep_remaining > 0 || !self.marked.is_empty()
    }

    /// Returns the frameworks to check now, given the number of agents.
    pub(super) fn take(&mut self, agents: usize) -> BTreeSet<ObjectKey> {
        let (min, max) = FRAMEWORKS_PER_PASS;
        let count = (AGENTS_MAX / agents.max(1)).clamp(min, max);
        let mut taken = BTreeSet::new();
        while taken.len() < count
            && let Some(key) = self.marked.pop_first()
        {
            taken.insert(key);
        }
        let turns = self.sweep_remaining.min(count - taken.len());
        self.sweep_remaining -= turns;
        let from = self.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self
            .externals
            .range::<ObjectKey, _>((from, Bound::Unbounded));
        // Wrap around.
        let turns = rest.chain(&self.externals).take(turns);
        let turns: Vec<ObjectKey> = turns.cloned().collect();
        self.last = turns.last().cloned().or(self.last.take());
        taken.extend(turns);
        taken
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::Cacheable;
    use crate::time::UnixMillis;

    #[test]
    fn every_framework_is_checked_in_a_large_cluster() {
        let mut offers = OfferCheckQueue::default();
        for name in ["a", "b", "c", "d", "e", "f"] {
            let framework = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Framework",
                "metadata": { "name": name, "namespace": "n" },
                "spec": { "pool": "p", "scheduler": "External" },
            });
            let framework = CachedFramework::parse(
                serde_json::from_value(framework).unwrap(),
                UnixMillis::EPOCH,
            );
            offers.observe(&ObjectDelta {
                old: None,
                new: Some(framework.into()),
            });
        }
        let names = |taken: BTreeSet<ObjectKey>| -> String {
            taken.iter().map(|key| key.name.to_string()).collect()
        };
        assert_eq!(offers.frameworks_in(&"p".into()).len(), 6);
        assert_eq!(names(offers.take(1_000_000)), "abcd");
        assert_eq!(names(offers.take(1_000_000)), "ef");
        assert!(!offers.has_work());
        offers.mark_all();
        assert_eq!(names(offers.take(1_000_000)), "abcd");
        offers.mark_all();
        assert_eq!(names(offers.take(1_000_000)), "abef");
        assert_eq!(names(offers.take(1_000_000)), "cd");
        assert!(!offers.has_work());
    }
}
