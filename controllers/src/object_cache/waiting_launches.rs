//! Indexes the waiting launches: tasks that a Mesos framework has launched, and that a `maxRunning` or a
//! ResourceQuota has not let start yet (decision 089).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use stoa_manifests::resources::Ranges;

use super::index::unlink;
use super::{ObjectCache, ObjectDelta, QuotaUsage};
use crate::model::{CachedTask, ObjectKey, ObjectName, WaitingLaunch, is_within};

#[derive(Debug, Default)]
pub(super) struct WaitingLaunchIndex {
    by_framework: BTreeMap<ObjectKey, FrameworkLaunches>,
    /// The tasks of each executor, without the executor itself.
    by_executor: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// By executor, the task groups that have lost a task. The rest of such a group must not start.
    broken_groups: HashMap<ObjectKey, BTreeSet<ObjectName>>,
    /// Those that have ports.
    by_agent: HashMap<ObjectName, BTreeSet<ObjectKey>>,
}

#[derive(Debug, Default)]
struct FrameworkLaunches {
    keys: BTreeSet<ObjectKey>,
    usage: QuotaUsage,
    /// How many count against the `maxRunning` of each pool.
    by_pool: BTreeMap<ObjectName, usize>,
}

impl ObjectCache {
    /// Returns all waiting launches, by framework.
    pub(crate) fn waiting_launches(&self) -> impl Iterator<Item = &Arc<CachedTask>> {
        let all = self.launches.by_framework.values();
        all.flat_map(|launches| self.lookup_tasks(Some(&launches.keys)))
    }

    /// Whether the framework has any.
    pub(crate) fn has_waiting_launches(&self, framework: &ObjectKey) -> bool {
        self.launches.by_framework.contains_key(framework)
    }

    /// Returns the number of waiting launches in the namespace.
    pub(crate) fn waiting_launch_count(&self, namespace: &str) -> usize {
        let all = self
            .launches
            .by_framework
            .range(ObjectKey::new(namespace, "")..);
        let own = all.take_while(|(framework, _)| *framework.namespace == *namespace);
        own.map(|(_, launches)| launches.keys.len()).sum()
    }

    /// Returns what the framework's waiting launches will count towards quotas.
    pub(crate) fn waiting_usage(&self, framework: &ObjectKey) -> QuotaUsage {
        let launches = self.launches.by_framework.get(framework);
        launches
            .map(|launches| launches.usage.clone())
            .unwrap_or_default()
    }

    /// Returns how many of them will count against the `maxRunning` of this pool.
    pub(crate) fn waiting_in_pool(&self, framework: &ObjectKey, level: &str) -> usize {
        let launches = self.launches.by_framework.get(framework).into_iter();
        let pools = launches.flat_map(|launches| &launches.by_pool);
        let inside = pools.filter(|(pool, _)| is_within(pool, level));
        inside.map(|(_, count)| count).sum()
    }

    /// Returns the ports that waiting launches have named on the agent. Other work avoids them, because
    /// it can usually take any port, and they cannot.
    pub(crate) fn awaited_ports(&self, agent: &str) -> Ranges {
        let tasks = self.lookup_tasks(self.launches.by_agent.get(agent));
        tasks.fold(Ranges::default(), |all, task| {
            all.union(task.shape.resources.ports())
        })
    }

    /// Returns the waiting launches that start together with this one, and first the task itself: its task
    /// group, and its executor unless that runs. An executor starts with its first task.
    ///
    /// Returns `None` for a task whose executor is gone or whose group has lost a task, and for an executor without tasks.
    pub(crate) fn launch_unit(&self, task: &Arc<CachedTask>) -> Option<Vec<Arc<CachedTask>>> {
        if self.is_in_broken_group(task) {
            return None;
        }
        let mut unit = vec![Arc::clone(task)];
        let Some(name) = &task.executor else {
            return Some(unit);
        };
        let executor = self.tasks.get(&task.key.sibling(name));
        let executor = executor.filter(|executor| {
            !executor.is_stopping() && (executor.is_active() || executor.waiting_launch.is_some())
        })?;
        if task.is_executor() {
            let first = self
                .waiting_tasks_of(&task.key)
                .find(|task| !self.is_in_broken_group(task))?;
            unit.push(Arc::clone(first));
            unit.extend(self.waiting_in_group(first).cloned());
        } else {
            unit.extend(self.waiting_in_group(task).cloned());
            unit.extend(
                executor
                    .waiting_launch
                    .is_some()
                    .then(|| Arc::clone(executor)),
            );
        }
        Some(unit)
    }

    /// Whether another task of its task group has ended without starting.
    pub(crate) fn is_in_broken_group(&self, task: &CachedTask) -> bool {
        let broken = executor_of(task).and_then(|key| self.launches.broken_groups.get(&key));
        broken
            .zip(group_of(task))
            .is_some_and(|(broken, group)| broken.contains(group))
    }

    /// Returns the other waiting launches of the task's group.
    fn waiting_in_group<'a>(
        &'a self,
        task: &'a CachedTask,
    ) -> impl Iterator<Item = &'a Arc<CachedTask>> {
        let executor = group_of(task).and_then(|_| executor_of(task));
        let tasks = executor.and_then(|key| self.launches.by_executor.get(&key));
        self.lookup_tasks(tasks)
            .filter(move |other| other.key != task.key && group_of(other) == group_of(task))
    }

    fn waiting_tasks_of(&self, executor: &ObjectKey) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(self.launches.by_executor.get(executor))
    }
}

impl WaitingLaunchIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        if let Some((task, launch)) = delta.old.as_deref().and_then(with_launch) {
            self.remove(task, launch);
        }
        if let Some((task, launch)) = delta.new.as_deref().and_then(with_launch) {
            self.insert(task, launch);
        }

        let Some((old, launch)) = delta.old.as_deref().and_then(with_launch) else {
            return;
        };
        let Some(executor) = executor_of(old) else {
            return;
        };
        let goes_on = delta
            .new
            .as_ref()
            .is_some_and(|new| new.is_pending() || new.agent.is_some());
        if !self.by_executor.contains_key(&executor) {
            self.broken_groups.remove(&executor);
        } else if !goes_on && let Some(group) = &launch.group {
            self.broken_groups
                .entry(executor)
                .or_default()
                .insert(group.clone());
        }
    }

    fn insert(&mut self, task: &CachedTask, launch: &WaitingLaunch) {
        let own = self.by_framework.entry(task.framework.clone()).or_default();
        own.keys.insert(task.key.clone());
        own.usage.add(&QuotaUsage::of([task]));
        *own.by_pool.entry(launch.pool.clone()).or_default() += usize::from(!task.is_executor());
        if let Some(executor) = executor_of(task) {
            self.by_executor
                .entry(executor)
                .or_default()
                .insert(task.key.clone());
        }
        if !task.shape.resources.ports().is_empty() {
            self.by_agent
                .entry(launch.agent.clone())
                .or_default()
                .insert(task.key.clone());
        }
    }

    fn remove(&mut self, task: &CachedTask, launch: &WaitingLaunch) {
        unlink(&mut self.by_executor, executor_of(task).as_ref(), &task.key);
        unlink(&mut self.by_agent, Some(&launch.agent), &task.key);
        let Some(own) = self.by_framework.get_mut(&task.framework) else {
            return;
        };
        own.keys.remove(&task.key);
        own.usage.subtract(&QuotaUsage::of([task]));
        if let Some(count) = own.by_pool.get_mut(&launch.pool) {
            *count = count.saturating_sub(usize::from(!task.is_executor()));
        }
        if own.keys.is_empty() {
            self.by_framework.remove(&task.framework);
        }
    }
}

/// One that is killed or deleted waits no longer.
fn with_launch(task: &CachedTask) -> Option<(&CachedTask, &WaitingLaunch)> {
    let launch = task.waiting_launch.as_deref()?;
    task.is_pending().then_some((task, launch))
}

fn group_of(task: &CachedTask) -> Option<&ObjectName> {
    task.waiting_launch.as_ref()?.group.as_ref()
}

fn executor_of(task: &CachedTask) -> Option<ObjectKey> {
    let name = task.executor.as_ref().filter(|_| !task.is_executor())?;
    Some(task.key.sibling(name))
}
