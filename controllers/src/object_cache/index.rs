//! Secondary indexes: tasks by agent, by group and by claim, and nested reservations by parent.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashMap;
use k8s_openapi::api::core::v1::Toleration;
use stoa_client::index::SelectorIndex;
use stoa_manifests::duration::Span;

use super::{CacheChange, ObjectCache, ObjectDelta};
use crate::model::{CachedGroup, CachedReservation, CachedTask, ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// Indexes active tasks by agent, tasks by group and by claim, and reservations by parent. Also
/// holds the topology version.
#[derive(Debug, Default)]
pub(super) struct CacheIndex {
    active: HashMap<ObjectName, BTreeSet<ObjectKey>>,
    members: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    pub(super) claim_users: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    pub(super) service_selectors: SelectorIndex<ObjectKey>,
    nested: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The reservations that belong to each task, which need not exist.
    pub(super) task_reservations: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The tasks that are stopping promptly, and are still charged.
    stopping: BTreeSet<ObjectKey>,
    /// The tasks in held capacity that are not stopping, by the time at which they should have ended.
    backfilled: BTreeSet<(UnixMillis, ObjectKey)>,
    /// The pending Pods of each workload that replaces its Pods.
    successors: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The pending critical Pods of each framework.
    critical: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The active Mesos executors of each framework.
    executors: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    topology: u64,
}

impl ObjectCache {
    /// Returns the tasks that hold resources on the agent.
    pub(crate) fn tasks_on(&self, agent: &str) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(self.index.active.get(agent))
    }

    /// Returns the agent's tasks other than daemons.
    pub(crate) fn work_on(&self, agent: &str) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.tasks_on(agent).filter(|task| !task.is_daemon())
    }

    /// Returns the framework's Mesos executors that hold resources.
    pub(crate) fn executors_of(
        &self,
        framework: &ObjectKey,
    ) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(self.index.executors.get(framework))
    }

    /// Returns how many those are.
    pub(crate) fn executor_count(&self, framework: &ObjectKey) -> usize {
        self.index.executors.get(framework).map_or(0, BTreeSet::len)
    }

    /// Returns the tasks that are being killed, deleted or evicted, and are still charged. An evicted
    /// task is charged until it is pending again.
    pub(crate) fn stopping_tasks(&self) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(Some(&self.index.stopping))
    }

    /// Returns the tasks that entered held capacity and have not ended in time, with that time, the
    /// earliest first.
    pub(crate) fn overrun_tasks(
        &self,
        now: UnixMillis,
    ) -> impl Iterator<Item = (UnixMillis, &Arc<CachedTask>)> {
        let backfilled = self.index.backfilled.iter();
        backfilled
            .take_while(move |(at, _)| *at <= now)
            .filter_map(|(at, key)| Some((*at, self.tasks.get(key)?)))
    }

    /// Returns when the next task in held capacity should have ended.
    pub(crate) fn next_overrun(&self, now: UnixMillis) -> Option<UnixMillis> {
        let first = (now.saturating_add(Span::from_ms(1)), ObjectKey::new("", ""));
        Some(self.index.backfilled.range(first..).next()?.0)
    }

    /// Returns the tasks that name the claim, in any state.
    pub(crate) fn users_of(&self, claim: &ObjectKey) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(self.index.claim_users.get(claim))
    }

    /// Returns the pending Pods with this [`CachedTask::workload`].
    pub(crate) fn pending_in(
        &self,
        workload: &ObjectKey,
    ) -> impl Iterator<Item = &Arc<CachedTask>> {
        self.lookup_tasks(self.index.successors.get(workload))
    }

    /// Whether the framework has a pending critical Pod.
    #[must_use]
    pub(crate) fn has_pending_critical(&self, framework: &ObjectKey) -> bool {
        self.index.critical.contains_key(framework)
    }

    /// Whether any critical Pod is pending.
    #[must_use]
    pub(crate) fn has_any_pending_critical(&self) -> bool {
        !self.index.critical.is_empty()
    }

    /// Returns the pool that is charged for the task.
    #[must_use]
    pub(crate) fn charged_pool<'a>(&'a self, task: &'a CachedTask) -> Option<&'a ObjectName> {
        let default = || Some(&self.frameworks.get(&task.framework)?.pool);
        task.pool.as_ref().or_else(default)
    }

    /// Returns the tolerations of a running task, of its framework and of its pool.
    #[must_use]
    pub(crate) fn tolerations_of(&self, task: &CachedTask) -> Vec<Toleration> {
        let framework = self.frameworks.get(&task.framework);
        let pool = self
            .charged_pool(task)
            .and_then(|pool| self.pools.get(pool));
        [
            task.shape.tolerations(),
            framework.map_or(&[], |framework| &framework.tolerations),
            pool.map_or(&[], |pool| &pool.tolerations),
        ]
        .concat()
    }

    /// Returns the tasks that the group owns, or the Pods of a gang.
    pub(crate) fn members_of(&self, group: &ObjectKey) -> impl Iterator<Item = &Arc<CachedTask>> {
        let named = self.lookup_tasks(self.index.members.get(group));
        named.filter(|task| self.gang_of(task).is_some())
    }

    /// Returns the key of the group that owns the task, or of its Pod's gang.
    #[must_use]
    pub(crate) fn gang_of<'a>(&self, task: &'a CachedTask) -> Option<&'a ObjectKey> {
        let is_member = task.gang_size().is_some() || self.group_of(task).is_some();
        if is_member { task.group.as_ref() } else { None }
    }

    /// Returns the group that owns the task. A task that merely names a group is not a member.
    #[must_use]
    pub(crate) fn group_of(&self, task: &CachedTask) -> Option<&Arc<CachedGroup>> {
        let group = self.groups.get(task.group.as_ref()?)?;
        task.meta.is_owned_by(&group.meta.uid).then_some(group)
    }

    /// Returns a counter that increases with every change that alters the topology.
    #[must_use]
    pub(crate) fn topology_version(&self) -> u64 {
        self.index.topology
    }

    pub(super) fn lookup_tasks<'a>(
        &'a self,
        keys: Option<&'a BTreeSet<ObjectKey>>,
    ) -> impl Iterator<Item = &'a Arc<CachedTask>> {
        let keys = keys.into_iter().flatten();
        keys.filter_map(|key| self.tasks.get(key))
    }
}

impl CacheChange {
    /// Whether the tolerations of a framework or pool were edited.
    #[must_use]
    pub(crate) fn alters_tolerations(&self) -> bool {
        if let Self::Pool(ObjectDelta {
            old: Some(old),
            new: Some(new),
        }) = self
        {
            return old.tolerations != new.tolerations;
        }
        matches!(self, Self::Framework(ObjectDelta { old: Some(old), new: Some(new) })
            if old.tolerations != new.tolerations)
    }

    /// Whether the change may alter which agents and tasks an affinity or spread rule counts: an
    /// agent's attributes, taints or schedulability, or a namespace's labels.
    #[must_use]
    pub(crate) fn alters_topology(&self) -> bool {
        if let Self::Agent(delta) = self {
            let [old, new] = [&delta.old, &delta.new].map(|agent| {
                let agent = agent.as_ref()?;
                Some((&agent.attributes, &agent.taints, agent.counts_for_spread()))
            });
            return old != new;
        }
        let Self::Namespace(delta) = self else {
            return false;
        };
        let [old, new] = [&delta.old, &delta.new]
            .map(|namespace| namespace.as_ref()?.object.metadata.labels.as_ref());
        old != new
    }
}

impl CacheIndex {
    pub(super) fn observe_topology(&mut self, change: &CacheChange) {
        self.topology += u64::from(change.alters_topology());
    }

    pub(super) fn observe_reservation(&mut self, delta: &ObjectDelta<CachedReservation>) {
        if let Some(old) = &delta.old {
            unlink(&mut self.nested, old.parent.as_ref(), &old.key);
            unlink(&mut self.task_reservations, old.task.as_ref(), &old.key);
        }
        if let Some(new) = &delta.new
            && let Some(task) = &new.task
        {
            let own = self.task_reservations.entry(task.clone()).or_default();
            own.insert(new.key.clone());
        }
        if let Some(new) = &delta.new
            && let Some(from) = &new.parent
        {
            let parts = self.nested.entry(from.clone()).or_default();
            parts.insert(new.key.clone());
        }
    }

    /// Returns the reservations nested in this one, on any agent.
    pub(super) fn nested_in(&self, outer: &ObjectKey) -> impl Iterator<Item = &ObjectKey> {
        self.nested.get(outer).into_iter().flatten()
    }

    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        if let Some(old) = &delta.old {
            unlink(&mut self.active, old.agent.as_ref(), &old.key);
            unlink(&mut self.members, old.group.as_ref(), &old.key);
            self.stopping.remove(&old.key);
            if old.is_executor() {
                unlink(&mut self.executors, Some(&old.framework), &old.key);
            }
            if let Some(at) = old.overrun_at() {
                self.backfilled.remove(&(at, old.key.clone()));
            }
            if old.pod.is_some() && old.is_pending() {
                unlink(&mut self.successors, old.workload().as_ref(), &old.key);
                unlink(&mut self.critical, Some(&old.framework), &old.key);
            }
            for claim in old.claim_keys() {
                unlink(&mut self.claim_users, Some(&claim), &old.key);
            }
        }
        let Some(new) = &delta.new else { return };
        if new.is_active()
            && let Some(agent) = &new.agent
        {
            let tasks = self.active.entry(agent.clone()).or_default();
            tasks.insert(new.key.clone());
        }
        if new.is_active() && new.is_executor() {
            let tasks = self.executors.entry(new.framework.clone()).or_default();
            tasks.insert(new.key.clone());
        }
        if new.is_stopping_promptly() && (new.is_active() || new.retries_now) {
            self.stopping.insert(new.key.clone());
        }
        if let Some(at) = new.overrun_at()
            && !new.is_stopping_promptly()
        {
            self.backfilled.insert((at, new.key.clone()));
        }
        for claim in new.claim_keys() {
            let tasks = self.claim_users.entry(claim).or_default();
            tasks.insert(new.key.clone());
        }
        if new.is_pending()
            && let Some(workload) = new.workload()
        {
            let tasks = self.successors.entry(workload).or_default();
            tasks.insert(new.key.clone());
        }
        if new.is_pending() && new.shape.is_critical() {
            let tasks = self.critical.entry(new.framework.clone()).or_default();
            tasks.insert(new.key.clone());
        }
        if let Some(group) = &new.group {
            let tasks = self.members.entry(group.clone()).or_default();
            tasks.insert(new.key.clone());
        }
    }
}

pub(super) fn unlink<K: Eq + Hash>(
    index: &mut HashMap<K, BTreeSet<ObjectKey>>,
    at: Option<&K>,
    key: &ObjectKey,
) {
    let Some(at) = at else { return };
    let Some(keys) = index.get_mut(at) else {
        return;
    };
    keys.remove(key);
    if keys.is_empty() {
        index.remove(at);
    }
}
