//! Keeps the bound tasks of a tenant within its quota's `pods` (docs/decisions/102-backlogs.md).
//!
//! Admission does not charge a plain Task to that entry, so that a backlog refuses nobody's work. The
//! Task waits here instead.

use std::sync::Arc;

use foldhash::HashMap;
use stoa_manifests::task_quota::user_share;

use super::{ExceededQuota, ObjectCache, ObjectDelta};
use crate::model::{CachedQuota, CachedTask, ObjectKey, ObjectKeyExt, ObjectName};

/// An entry `pods` that has no place for further tasks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundTaskLimit<'a> {
    pub exceeded: ExceededQuota<'a>,
    /// The share of one user, if only that is used up.
    pub user_share: Option<usize>,
}

/// The tasks that hold resources on an agent, by namespace.
#[derive(Debug, Default)]
pub(super) struct BoundTaskIndex(HashMap<ObjectName, NamespaceTasks>);

#[derive(Debug, Default)]
struct NamespaceTasks {
    all: usize,
    plain: usize,
    by_user: HashMap<ObjectName, usize>,
}

impl ObjectCache {
    /// Returns the limit that the unit would exceed if it were bound after the tasks `ahead`, which are
    /// about to be bound in any namespace.
    pub(crate) fn exceeded_bound_tasks<'a, 'b>(
        &'a self,
        unit: &[Arc<CachedTask>],
        ahead: impl Iterator<Item = &'b CachedTask>,
    ) -> Option<BoundTaskLimit<'a>> {
        let first = unit.first()?;
        // A reservation runs no task.
        if matches!(first.key.placeholder_owner(), Some(("reservation", _))) {
            return None;
        }
        let namespace = &first.key.namespace;
        let (exceeded, limit) = self.bound_task_limit(namespace)?;
        let share = user_share(limit);

        let bound = self.bound_tasks.0.get(namespace);
        let mut all = bound.map_or(0, |bound| bound.all) + unit.len();
        // Thousands of bindings may be under way, and most namespaces are far from their limit.
        let (_, ahead_max) = ahead.size_hint();
        if ahead_max.is_some_and(|ahead| all + ahead <= share) {
            return None;
        }

        let user = first.shape.user.as_ref();
        let of_user = bound.and_then(|bound| bound.by_user.get(user?));
        let mut of_user = of_user.copied().unwrap_or(0);
        let mut has_plain = is_plain(first) || bound.is_some_and(|bound| bound.plain > 0);
        for task in ahead.filter(|task| task.key.namespace == *namespace) {
            all += 1;
            of_user += usize::from(user.is_some() && task.shape.user.as_ref() == user);
            has_plain |= is_plain(task);
        }

        // Admission has counted all other tasks. As in Kubernetes, they start even if the quota has shrunk.
        if !has_plain {
            return None;
        }
        // A gang that is larger than a share could otherwise never start.
        let exceeds_share = of_user > 0 && of_user + unit.len() > share;
        (all > limit || exceeds_share).then(|| BoundTaskLimit {
            exceeded,
            user_share: (all <= limit).then_some(share),
        })
    }

    /// Returns the entry `pods` if the namespace's bound tasks fill it, and admission cannot know that.
    pub(crate) fn full_bound_task_entry(&self, namespace: &str) -> Option<ExceededQuota<'_>> {
        let bound = self.bound_tasks.0.get(namespace)?;
        let (entry, limit) = self.bound_task_limit(namespace)?;
        (bound.plain > 0 && bound.all >= limit).then_some(entry)
    }

    fn bound_task_limit(&self, namespace: &str) -> Option<(ExceededQuota<'_>, usize)> {
        let first = ObjectKey::new(namespace, "");
        let quotas = self.quotas.iter_from(&first);
        let own = quotas.take_while(|quota| quota.key.namespace == first.namespace);
        let limits = own.filter_map(|quota| {
            let entry = quota.bound_task_entry()?;
            let limit = usize::try_from(entry.hard.get() / 1_000).ok()?;
            Some((ExceededQuota { quota, entry }, limit))
        });
        limits.min_by_key(|(_, limit)| *limit)
    }
}

/// Whether the quota now allows another number of bound tasks.
pub(crate) fn changes_bound_task_limit(delta: &ObjectDelta<CachedQuota>) -> bool {
    let [old, new] =
        [&delta.old, &delta.new].map(|quota| Some(quota.as_ref()?.bound_task_entry()?.hard));
    old != new
}

impl BoundTaskIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let [old, new] = [&delta.old, &delta.new].map(|task| {
            let task = task.as_deref().filter(|task| task.is_active())?;
            Some((is_plain(task), &task.shape.user))
        });
        if old == new {
            return;
        }

        let namespace = &delta.latest().key.namespace;
        let tasks = self.0.entry(namespace.clone()).or_default();
        for (counted, change) in [(new, 1), (old, -1)] {
            if let Some((is_plain, user)) = counted {
                tasks.add(is_plain, user.as_ref(), change);
            }
        }
        if tasks.all == 0 {
            self.0.remove(namespace);
        }
    }
}

impl NamespaceTasks {
    fn add(&mut self, is_plain: bool, user: Option<&ObjectName>, change: isize) {
        self.all = self.all.saturating_add_signed(change);
        if is_plain {
            self.plain = self.plain.saturating_add_signed(change);
        }
        if let Some(user) = user {
            let count = self.by_user.entry(user.clone()).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                self.by_user.remove(user);
            }
        }
    }
}

/// Whether admission has not charged the task to `pods`.
const fn is_plain(task: &CachedTask) -> bool {
    task.pod.is_none() && !task.is_pilot && task.mesos.is_none()
}
