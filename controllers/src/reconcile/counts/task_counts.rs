//! `TaskCountIndex`: running and pending task counts per framework, and per pool including its
//! descendants.

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::Resources;

use crate::ledger::lineage;
use crate::model::{CachedTask, ObjectKey, ObjectName, plus};
use crate::object_cache::ObjectDelta;

/// Numbers of running and pending tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TaskCounts {
    pub(super) running: i64,
    pub(super) waiting: i64,
}

impl TaskCounts {
    fn of(task: &CachedTask) -> Self {
        Self {
            running: i64::from(task.is_active()),
            waiting: i64::from(task.is_waiting()),
        }
    }

    fn times(self, by: i64) -> Self {
        Self {
            running: self.running * by,
            waiting: self.waiting * by,
        }
    }

    fn add(&mut self, other: Self) {
        self.running += other.running;
        self.waiting += other.waiting;
    }
}

/// The task counts of all frameworks and pools.
#[derive(Debug, Default)]
pub(super) struct TaskCountIndex {
    /// By framework and charged pool. `None` stands for the framework's default pool.
    frameworks: BTreeMap<ObjectKey, BTreeMap<Option<ObjectName>, TaskCounts>>,
    /// The default pool of each existing framework. Tasks of a deleted framework count only for a
    /// pool that they name.
    default_pools: BTreeMap<ObjectKey, ObjectName>,
    /// By pool, including descendants.
    pools: BTreeMap<ObjectName, TaskCounts>,
    /// The resources held by each framework's active tasks.
    used: BTreeMap<ObjectKey, Resources>,
    /// Each framework's pending tasks, ordered by the start of their wait.
    waits: BTreeMap<ObjectKey, BTreeSet<(u64, ObjectKey)>>,
}

impl TaskCountIndex {
    /// Applies a task change. Returns the frameworks and pools whose counts changed.
    pub(super) fn count(
        &mut self,
        delta: &ObjectDelta<CachedTask>,
    ) -> Vec<(ObjectKey, Option<ObjectName>)> {
        if let (Some(old), Some(new)) = (&delta.old, &delta.new)
            && is_alike(old, new)
        {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for (task, by) in [(&delta.old, -1), (&delta.new, 1)] {
            let Some(task) = task else { continue };
            self.hold(task, by > 0);
            self.wait(task, by > 0);
            let tally = TaskCounts::of(task);
            if tally != TaskCounts::default() {
                self.shift(&task.framework, task.pool.as_ref(), tally.times(by));
                let pool = self.payer(&task.framework, task.pool.as_ref());
                changed.push((task.framework.clone(), pool));
            }
        }
        changed
    }

    /// Sets the framework's default pool, or `None` if the framework was deleted. Returns the pools
    /// whose counts changed.
    pub(super) fn set_default_pool(
        &mut self,
        framework: &ObjectKey,
        home: Option<&ObjectName>,
    ) -> Vec<ObjectName> {
        if self.default_pools.get(framework) == home {
            return Vec::new();
        }
        // Tasks that name their pool stay charged to it.
        let parts = self.frameworks.get(framework);
        let unnamed = parts.and_then(|parts| parts.get(&None)).copied();
        let mut changed = Vec::from_iter(self.charge(framework, unnamed, -1));
        match home {
            Some(home) => self.default_pools.insert(framework.clone(), home.clone()),
            None => self.default_pools.remove(framework),
        };
        changed.extend(self.charge(framework, unnamed, 1));
        changed
    }

    /// Returns a framework's counts.
    pub(super) fn framework(&self, key: &ObjectKey) -> TaskCounts {
        let mut sum = TaskCounts::default();
        for tally in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(BTreeMap::values)
        {
            sum.add(*tally);
        }
        sum
    }

    /// Returns the counts of a pool and its descendants.
    pub(super) fn pool(&self, name: &str) -> TaskCounts {
        self.pools.get(name).copied().unwrap_or_default()
    }

    /// Returns the resources held by the framework's active tasks.
    pub(super) fn used(&self, key: &ObjectKey) -> Resources {
        self.used.get(key).cloned().unwrap_or_default()
    }

    /// Returns when the framework's longest-pending task started to wait, in Unix milliseconds.
    pub(super) fn since_ms(&self, key: &ObjectKey) -> Option<u64> {
        let first = self.waits.get(key)?.first();
        first.map(|(since_ms, _)| *since_ms)
    }

    fn hold(&mut self, task: &CachedTask, add: bool) {
        if !task.is_active() {
            return;
        }
        let before = self.used.remove(&task.framework).unwrap_or_default();
        let taken = task.charged_resources().without_ports();
        let after = if add {
            plus(&before, &taken)
        } else {
            before.saturating_sub(&taken)
        };
        if !after.is_zero() {
            self.used.insert(task.framework.clone(), after);
        }
    }

    fn wait(&mut self, task: &CachedTask, add: bool) {
        if !task.is_waiting() {
            return;
        }
        let one = (since_ms(task), task.key.clone());
        let waits = self.waits.entry(task.framework.clone()).or_default();
        if add {
            waits.insert(one);
        } else {
            waits.remove(&one);
        }
        if waits.is_empty() {
            self.waits.remove(&task.framework);
        }
    }

    fn payer(&self, framework: &ObjectKey, named: Option<&ObjectName>) -> Option<ObjectName> {
        named.or_else(|| self.default_pools.get(framework)).cloned()
    }

    fn shift(&mut self, framework: &ObjectKey, named: Option<&ObjectName>, by: TaskCounts) {
        let parts = self.frameworks.entry(framework.clone()).or_default();
        add(parts, &named.cloned(), by);
        if parts.is_empty() {
            self.frameworks.remove(framework);
        }
        if let Some(pool) = self.payer(framework, named) {
            self.shift_with_ancestors(&pool, by);
        }
    }

    /// Adds the counts to the framework's default pool, or subtracts them. Returns that pool.
    fn charge(
        &mut self,
        framework: &ObjectKey,
        tally: Option<TaskCounts>,
        by: i64,
    ) -> Option<ObjectName> {
        let pool = self.payer(framework, None)?;
        self.shift_with_ancestors(&pool, tally?.times(by));
        Some(pool)
    }

    fn shift_with_ancestors(&mut self, pool: &str, by: TaskCounts) {
        for name in lineage(pool) {
            add(&mut self.pools, &ObjectName::from(name), by);
        }
    }
}

fn add<K: Ord + Clone>(tallies: &mut BTreeMap<K, TaskCounts>, at: &K, by: TaskCounts) {
    let tally = tallies.entry(at.clone()).or_default();
    tally.add(by);
    if *tally == TaskCounts::default() {
        tallies.remove(at);
    }
}

/// Returns when the task started to wait: at creation, or at the end of its backoff.
fn since_ms(task: &CachedTask) -> u64 {
    task.not_before_ms.max(task.meta.created_ms)
}

/// Whether a task change leaves all counts unchanged, as most status updates do.
fn is_alike(old: &CachedTask, new: &CachedTask) -> bool {
    TaskCounts::of(old) == TaskCounts::of(new)
        && old.framework == new.framework
        && old.pool == new.pool
        && old.charged_resources() == new.charged_resources()
        && since_ms(old) == since_ms(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_counts_what_is_below_it_once_the_framework_is_known() {
        let (f, mut tallies) = (ObjectKey::new("default", "f"), TaskCountIndex::default());
        let one = TaskCounts {
            running: 1,
            waiting: 2,
        };
        tallies.shift(&f, None, one);
        tallies.shift(&f, Some(&"b".into()), one);
        assert_eq!(tallies.pool("eng"), TaskCounts::default());
        assert_eq!(
            tallies.pool("b"),
            one,
            "a task that names its pool counts at once"
        );
        let changed = tallies.set_default_pool(&f, Some(&"eng.a".into()));
        assert_eq!(changed, [ObjectName::from("eng.a")]);
        let metrics =
            |tallies: &TaskCountIndex| ["eng", "eng.a", "b"].map(|pool| tallies.pool(pool));
        assert_eq!(metrics(&tallies), [one; 3]);
        assert_eq!(tallies.framework(&f), {
            let mut two = one;
            two.add(one);
            two
        });
        tallies.shift(&f, None, one.times(-1));
        assert_eq!(
            metrics(&tallies),
            [TaskCounts::default(), TaskCounts::default(), one]
        );
        tallies.set_default_pool(&f, None);
        assert_eq!(tallies.pool("b"), one, "it outlasts the framework");
        tallies.shift(&f, Some(&"b".into()), one.times(-1));
        assert!(tallies.pools.is_empty());
    }
}
