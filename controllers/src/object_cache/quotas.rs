//! What the ResourceQuotas of a namespace leave for tasks that are not charged to them yet. Admission
//! enforces them. The allocator only avoids the offers, bindings and evictions that it would make useless.

use foldhash::HashMap;
use stoa_manifests::resources::{CPUS, MEM, Milli, Resources};
use stoa_manifests::task_quota::COUNT_ENTRY;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedQuota, CachedTask, ObjectKey, ObjectName, QuotaEntry, TaskMeasure};

/// What some tasks count towards quotas.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuotaUsage {
    tasks: usize,
    /// Those of the tasks that have yet to be created. The stored bytes count the others already.
    unstored: usize,
    requests: Resources,
    limits: Resources,
}

/// An entry of a quota that has too little left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExceededQuota<'a> {
    pub quota: &'a CachedQuota,
    pub entry: &'a QuotaEntry,
}

/// The usage that a quota's `status.used` does not tell apart.
#[derive(Debug, Default)]
pub(super) struct QuotaUsageIndex {
    /// By namespace, the Tasks by whether they can give way to a new one.
    kept: HashMap<ObjectName, KeptTasks>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeptTasks {
    /// Those that have not ended, without waiting launches.
    live: usize,
    /// Ended Mesos tasks with updates.
    unacknowledged: usize,
}

impl QuotaUsage {
    /// Returns the usage of these tasks.
    pub(crate) fn of<'a>(tasks: impl IntoIterator<Item = &'a CachedTask>) -> Self {
        let mut sum = Self::default();
        for task in tasks {
            let requests = task.shape.resources.without_ports().into_regular();
            let launch = task.waiting_launch.as_ref();
            let mut limits = launch
                .map(|launch| launch.limits.clone())
                .unwrap_or_default();
            if limits.get(MEM).is_zero() {
                limits.set(MEM, requests.get(MEM));
            }
            sum.add(&Self {
                tasks: 1,
                unstored: usize::from(task.is_placeholder()),
                requests,
                limits,
            });
        }
        sum
    }

    /// Returns the usage of the smallest task that can run.
    pub(crate) fn smallest() -> Self {
        let least = Milli::new(1).unwrap_or_default();
        let requests = Resources::new([(CPUS, least), (MEM, least)]);
        Self {
            tasks: 1,
            unstored: 1,
            limits: requests.clone(),
            requests,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.tasks += other.tasks;
        self.unstored += other.unstored;
        self.requests = self.requests.saturating_add(&other.requests);
        self.limits = self.limits.saturating_add(&other.limits);
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.tasks = self.tasks.saturating_sub(other.tasks);
        self.unstored = self.unstored.saturating_sub(other.unstored);
        self.requests = self.requests.saturating_sub(&other.requests);
        self.limits = self.limits.saturating_sub(&other.limits);
    }

    /// Returns how much a task that runs no Pod counts towards an entry.
    pub(crate) fn amount(&self, entry: &QuotaEntry) -> Milli {
        match &entry.measure {
            TaskMeasure::Tasks => units(self.tasks),
            TaskMeasure::Requests(name) => self.requests.get(name),
            TaskMeasure::Limits(name) => self.limits.get(name),
            // The size of a future task is unknown, but it is at least a byte.
            TaskMeasure::StoredBytes => units(self.unstored),
        }
    }
}

impl ObjectCache {
    /// Whether the namespace has a quota.
    pub(crate) fn has_quota(&self, namespace: &str) -> bool {
        self.quota_entries(namespace).next().is_some()
    }

    /// Returns an entry that leaves too little for `wanted`, after the tasks `ahead` of it.
    pub(crate) fn exceeded_quota(
        &self,
        namespace: &str,
        wanted: &QuotaUsage,
        ahead: &QuotaUsage,
    ) -> Option<ExceededQuota<'_>> {
        self.quota_entries(namespace)
            .find(|ExceededQuota { quota, entry }| {
                wanted.amount(entry) > self.quota_left(quota, entry, ahead)
            })
    }

    /// Returns the lowest number of tasks that a quota allows in the namespace.
    pub(crate) fn task_count_limit(&self, namespace: &str) -> Option<usize> {
        let entries = self.quota_entries(namespace).map(|found| found.entry);
        let counts = entries.filter(|entry| matches!(entry.measure, TaskMeasure::Tasks));
        let lowest = counts.map(|entry| entry.hard).min()?;
        usize::try_from(lowest.get() / units(1).get()).ok()
    }

    /// Returns how many times the quotas leave enough for `each`, if they bound that.
    pub(crate) fn count_within_quota(&self, namespace: &str, each: &QuotaUsage) -> Option<i64> {
        let counts = self
            .quota_entries(namespace)
            .filter_map(|ExceededQuota { quota, entry }| {
                let left = self.quota_left(quota, entry, &QuotaUsage::default());
                left.get().checked_div(each.amount(entry).get())
            });
        counts.min()
    }

    /// Reduces `amount` to what the framework's next tasks may request, besides the `offered` resources.
    pub(crate) fn clamp_to_quota(
        &self,
        framework: &ObjectKey,
        mut amount: Resources,
        offered: &Resources,
    ) -> Resources {
        let namespace = &framework.namespace;
        for ExceededQuota { quota, entry } in self.quota_entries(namespace) {
            let name = match &entry.measure {
                TaskMeasure::Requests(name) => name,
                // A task must have these limits then, and they are at least its requests.
                TaskMeasure::Limits(name) if name == CPUS || name == MEM => name,
                TaskMeasure::Tasks | TaskMeasure::Limits(_) | TaskMeasure::StoredBytes => continue,
            };
            let left = self.quota_left(quota, entry, &self.waiting_usage(framework));
            let left = left.saturating_sub(offered.get(name));
            amount.set(name, amount.get(name).min(left));
        }
        amount
    }

    fn quota_entries<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = ExceededQuota<'a>> + use<'a> {
        let first = ObjectKey::new(namespace, "");
        let quotas = self.quotas.iter_from(&first);
        let own: Vec<&CachedQuota> = quotas
            .take_while(|quota| quota.key.namespace == first.namespace)
            .map(|quota| &**quota)
            .collect();
        own.into_iter().flat_map(|quota| {
            let entries = quota.entries.iter();
            entries.map(move |entry| ExceededQuota { quota, entry })
        })
    }

    /// Returns what admission would still allow. Ended tasks give way.
    fn quota_left(&self, quota: &CachedQuota, entry: &QuotaEntry, ahead: &QuotaUsage) -> Milli {
        if entry.measure == TaskMeasure::StoredBytes {
            // The usage includes ended work, whose size is not cached, so admission's verdict counts.
            return if quota.is_out_of_bytes {
                Milli::ZERO
            } else {
                Milli::MAX
            };
        }

        let namespace: &str = &quota.key.namespace;
        let index = &self.quota_usage;
        let mut used = entry.used;
        if entry.name == COUNT_ENTRY {
            // Ended tasks that must stay are disregarded until the count is twice the limit.
            let kept = index.kept.get(namespace).copied().unwrap_or_default();
            let all = units(kept.live + kept.unacknowledged);
            used = units(kept.live).max(all.saturating_sub(entry.hard));
        }

        (entry.hard.saturating_sub(used)).saturating_sub(ahead.amount(entry))
    }
}

impl QuotaUsageIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let old = delta.old.as_deref();
        let new = delta.new.as_deref();
        let [before, after] = [old, new].map(|task| task.map(KeptTasks::of).unwrap_or_default());
        if before != after {
            let namespace = &delta.latest().key.namespace;
            let kept = self.kept.entry(namespace.clone()).or_default();
            kept.live = (kept.live + after.live).saturating_sub(before.live);
            kept.unacknowledged =
                (kept.unacknowledged + after.unacknowledged).saturating_sub(before.unacknowledged);
            if *kept == KeptTasks::default() {
                self.kept.remove(namespace);
            }
        }
    }
}

impl KeptTasks {
    fn of(task: &CachedTask) -> Self {
        let has_ended = task.state.is_terminal();
        Self {
            live: usize::from(!has_ended && task.waiting_launch.is_none()),
            unacknowledged: usize::from(
                has_ended && task.mesos.is_some_and(|acks| !acks.all_acked),
            ),
        }
    }
}

fn units(count: usize) -> Milli {
    let units = i64::try_from(count).ok().and_then(Milli::from_units);
    units.unwrap_or(Milli::MAX)
}
