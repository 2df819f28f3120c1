//! `TaskCountIndex`: running and pending task counts per framework, and per pool including its
//! descendants.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::resources::Resources;

use crate::ledger::self_and_ancestors;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectDelta;
use crate::time::UnixMillis;

/// Numbers of running and pending tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TaskCounts {
    pub(super) running: i64,
    pub(super) waiting: i64,
}

impl TaskCounts {
    fn from_task(task: &CachedTask) -> Self {
        Self {
            running: i64::from(task.is_active()),
            waiting: i64::from(task.is_pending()),
        }
    }

    fn scaled(self, by: i64) -> Self {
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
    /// Task counts for each framework and the pool that is charged. A pool of `None` stands for the
    /// framework's default pool.
    frameworks: BTreeMap<ObjectKey, BTreeMap<Option<ObjectName>, TaskCounts>>,
    /// The default pool of each existing framework. Once a framework is deleted, its tasks count
    /// towards a pool only if they name that pool explicitly.
    default_pools: BTreeMap<ObjectKey, ObjectName>,
    /// Task counts for each pool, including its descendants.
    pools: BTreeMap<ObjectName, TaskCounts>,
    /// The resources held by each framework's active tasks.
    used: BTreeMap<ObjectKey, Resources>,
    /// Each framework's pending tasks, ordered by the start of their wait.
    pending: BTreeMap<ObjectKey, BTreeSet<(UnixMillis, ObjectKey)>>,
}

impl TaskCountIndex {
    /// Applies a task change. Returns the frameworks and pools whose counts changed.
    pub(super) fn observe(
        &mut self,
        delta: &ObjectDelta<CachedTask>,
    ) -> Vec<(ObjectKey, Option<ObjectName>)> {
        if let Some(old) = &delta.old
            && let Some(new) = &delta.new
            && has_same_counts(old, new)
        {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for (task, by) in [(&delta.old, -1), (&delta.new, 1)] {
            let Some(task) = task else { continue };
            self.update_used(task, by > 0);
            self.update_pending(task, by > 0);
            let counts = TaskCounts::from_task(task);
            if counts != TaskCounts::default() {
                self.adjust(&task.framework, task.pool.as_ref(), counts.scaled(by));
                let pool = self.charged_pool(&task.framework, task.pool.as_ref());
                changed.push((task.framework.clone(), pool));
            }
        }
        changed
    }

    /// Sets the framework's default pool. `default_pool` is `None` if the framework was deleted.
    /// Returns the pools whose counts changed.
    pub(super) fn set_default_pool(
        &mut self,
        framework: &ObjectKey,
        default_pool: Option<&ObjectName>,
    ) -> Vec<ObjectName> {
        if self.default_pools.get(framework) == default_pool {
            return Vec::new();
        }
        // Only the tasks without an explicit pool move. A task that names its pool stays charged to
        // that pool.
        let parts = self.frameworks.get(framework);
        let unnamed = parts.and_then(|parts| parts.get(&None)).copied();
        let mut changed = Vec::from_iter(self.charge(framework, unnamed, -1));
        match default_pool {
            Some(default_pool) => self
                .default_pools
                .insert(framework.clone(), default_pool.clone()),
            None => self.default_pools.remove(framework),
        };
        changed.extend(self.charge(framework, unnamed, 1));
        changed
    }

    /// Returns a framework's counts.
    pub(super) fn framework(&self, key: &ObjectKey) -> TaskCounts {
        let mut sum = TaskCounts::default();
        for counts in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(BTreeMap::values)
        {
            sum.add(*counts);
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

    /// Returns the time at which the framework's longest-pending task started to wait.
    pub(super) fn pending_since(&self, key: &ObjectKey) -> Option<UnixMillis> {
        let first = self.pending.get(key)?.first();
        first.map(|(since, _)| *since)
    }

    fn update_used(&mut self, task: &CachedTask, add: bool) {
        if !task.is_active() {
            return;
        }
        let used = self.used.entry(task.framework.clone()).or_default();
        let taken = task.charged_resources().without_ports();
        *used = if add {
            used.saturating_add(&taken)
        } else {
            used.saturating_sub(&taken)
        };
        if used.is_zero() {
            self.used.remove(&task.framework);
        }
    }

    fn update_pending(&mut self, task: &CachedTask, add: bool) {
        if !task.is_pending() {
            return;
        }
        let one = (task.wait_start(), task.key.clone());
        let waits = self.pending.entry(task.framework.clone()).or_default();
        if add {
            waits.insert(one);
        } else {
            waits.remove(&one);
        }
        if waits.is_empty() {
            self.pending.remove(&task.framework);
        }
    }

    fn charged_pool(
        &self,
        framework: &ObjectKey,
        named: Option<&ObjectName>,
    ) -> Option<ObjectName> {
        named.or_else(|| self.default_pools.get(framework)).cloned()
    }

    fn adjust(&mut self, framework: &ObjectKey, named: Option<&ObjectName>, by: TaskCounts) {
        let parts = self.frameworks.entry(framework.clone()).or_default();
        add(parts, &named.cloned(), by);
        if parts.is_empty() {
            self.frameworks.remove(framework);
        }
        if let Some(pool) = self.charged_pool(framework, named) {
            self.adjust_with_ancestors(&pool, by);
        }
    }

    /// Adds `counts` to the framework's default pool if `by` is 1, or subtracts them if it is -1.
    /// Returns that pool.
    fn charge(
        &mut self,
        framework: &ObjectKey,
        counts: Option<TaskCounts>,
        by: i64,
    ) -> Option<ObjectName> {
        let pool = self.charged_pool(framework, None)?;
        self.adjust_with_ancestors(&pool, counts?.scaled(by));
        Some(pool)
    }

    fn adjust_with_ancestors(&mut self, pool: &str, by: TaskCounts) {
        for name in self_and_ancestors(pool) {
            add(&mut self.pools, &ObjectName::from(name), by);
        }
    }
}

fn add<K: Ord + Clone>(task_counts: &mut BTreeMap<K, TaskCounts>, at: &K, by: TaskCounts) {
    let counts = task_counts.entry(at.clone()).or_default();
    counts.add(by);
    if *counts == TaskCounts::default() {
        task_counts.remove(at);
    }
}

/// Whether a task change leaves all counts unchanged, as most status updates do.
fn has_same_counts(old: &CachedTask, new: &CachedTask) -> bool {
    TaskCounts::from_task(old) == TaskCounts::from_task(new)
        && old.framework == new.framework
        && old.pool == new.pool
        && old.charged_resources() == new.charged_resources()
        && old.wait_start() == new.wait_start()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_counts_descendants_once_the_framework_is_known() {
        let f = ObjectKey::new("default", "f");
        let mut task_counts = TaskCountIndex::default();
        let one = TaskCounts {
            running: 1,
            waiting: 2,
        };
        task_counts.adjust(&f, None, one);
        task_counts.adjust(&f, Some(&"b".into()), one);
        assert_eq!(task_counts.pool("eng"), TaskCounts::default());
        assert_eq!(
            task_counts.pool("b"),
            one,
            "a task that names its pool counts at once"
        );
        let changed = task_counts.set_default_pool(&f, Some(&"eng.a".into()));
        assert_eq!(changed, [ObjectName::from("eng.a")]);
        let metrics =
            |task_counts: &TaskCountIndex| ["eng", "eng.a", "b"].map(|pool| task_counts.pool(pool));
        assert_eq!(metrics(&task_counts), [one; 3]);
        assert_eq!(task_counts.framework(&f), {
            let mut two = one;
            two.add(one);
            two
        });
        task_counts.adjust(&f, None, one.scaled(-1));
        assert_eq!(
            metrics(&task_counts),
            [TaskCounts::default(), TaskCounts::default(), one]
        );
        task_counts.set_default_pool(&f, None);
        assert_eq!(task_counts.pool("b"), one, "it outlasts the framework");
        task_counts.adjust(&f, Some(&"b".into()), one.scaled(-1));
        assert!(task_counts.pools.is_empty());
    }
}
