//! Deletes a Task when its `ttlAfterFinished`, or its Framework's default, has passed since its end.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::dependency::WorkKind;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::lifecycle::TaskState;

use super::dependencies::work::{Work, WorkKey};
use super::frameworks::{framework_has_ended, is_acknowledged};
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{CachedTask, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::time::{PausedDeadlines, UnixMillis};
use crate::txn;

/// The shortest lifetime. Whoever has just started a short task needs a moment to read its result and log.
const TTL_MIN: Span = Span::from_secs(5);

/// How often an expired task that is still needed is checked again.
const RECHECK_INTERVAL: Span = Span::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct TaskExpiryReconciler {
    work_queue: WorkQueue<ObjectKey>,
    /// The frameworks whose default has changed.
    changed_frameworks: BTreeSet<ObjectKey>,
    /// The dependants of each parent, and the members of each group, that have not ended.
    awaited: WorkReferences,
    /// The dependants that have succeeded after the success of each parent.
    used: WorkReferences,
}

/// How many objects refer to each one.
#[derive(Debug, Default)]
struct WorkReferences(BTreeMap<WorkKey, isize>);

impl Reconciler for TaskExpiryReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Framework(delta) = change
            && let Some(new) = &delta.new
            && delta.old.as_ref().and_then(|old| old.task_ttl) != new.task_ttl
        {
            self.changed_frameworks.insert(new.key.clone());
        }
        let Some([old, new]) = Work::versions(change) else {
            return;
        };
        if let Some(old) = old {
            self.count_references(old, -1);
        }
        if let Some(new) = new {
            self.count_references(new, 1);
        }

        if let Some(Work::Task(task)) = old {
            self.work_queue.set_timer(&task.key, None);
        }
        if let Some(Work::Task(task)) = new {
            self.work_queue.set_timer(&task.key, expiry(cache, task));
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        let changed = std::mem::take(&mut self.changed_frameworks);
        if !changed.is_empty() {
            for task in cache
                .tasks
                .iter()
                .filter(|task| changed.contains(&task.framework))
            {
                self.work_queue.set_timer(&task.key, expiry(cache, task));
            }
        }

        let mut result = ReconcileResult::default();
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("task-expiry", &key);
            let Some(task) = cache.tasks.get(&key) else {
                continue;
            };
            let Some(end) = expiry(cache, task).filter(|end| *end <= now) else {
                continue;
            };
            // The outage may shrink when the clock is corrected, but that starts the controllers again.
            let due = cache.recovery.expiry(end);
            if now < due {
                self.work_queue.set_timer(&key, Some(due));
                continue;
            }
            if self.is_needed(cache, task) {
                self.work_queue
                    .set_timer(&key, Some(now + RECHECK_INTERVAL));
                continue;
            }
            // With the version as a precondition, a rerun or a longer lifetime wins.
            let delete = txn::delete("tasks", &key, &task.meta.uid, Some(task.meta.version));
            result.writes.push(ReconcileWrite {
                object: object_ref(&**task),
                operations: vec![delete],
            });
            self.work_queue.hold(key);
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.work_queue
            .write_completed(&about.key, outcome.is_ok(), now);
    }
}

impl TaskExpiryReconciler {
    fn count_references(&mut self, work: Work<'_>, step: isize) {
        if work.has_succeeded().is_some() {
            for parent in work.used_parents() {
                self.used.add(parent, step);
            }
            return;
        }
        for dependency in work
            .dependant()
            .iter()
            .flat_map(|dependant| &dependant.dependencies)
        {
            self.awaited.add(work.parent_key(dependency), step);
        }
        if let Work::Task(task) = work
            && let Some(group) = &task.group
        {
            self.awaited.add((WorkKind::TaskGroup, group.clone()), step);
        }
    }

    fn is_needed(&self, cache: &ObjectCache, task: &CachedTask) -> bool {
        let key = Work::Task(task).key();
        // A step whose second run has failed blocks everything after the dependants of its first run.
        let blocks_chain = task.state != TaskState::Finished && self.used.contains(&key);
        let is_in_live_group = task.group.as_ref().is_some_and(|key| {
            let is_open = cache
                .groups
                .get(key)
                .is_some_and(|group| group.has_succeeded().is_none());
            is_open || self.awaited.contains(&(WorkKind::TaskGroup, key.clone()))
        });
        let has_unacknowledged_updates = task.mesos.is_some_and(|updates| !updates.all_acked)
            && !is_acknowledged(cache, task)
            && !framework_has_ended(cache, task);
        // After a restore, an agent may yet report a later run of the task, or a dependant.
        let is_recovering = cache.recovery.held_by(HoldScope::Cluster).is_some();

        self.awaited.contains(&key)
            || blocks_chain
            || is_in_live_group
            || has_unacknowledged_updates
            || is_recovering
    }
}

impl WorkReferences {
    fn add(&mut self, key: WorkKey, step: isize) {
        let count = self.0.remove(&key).unwrap_or(0) + step;
        if count > 0 {
            self.0.insert(key, count);
        }
    }

    fn contains(&self, key: &WorkKey) -> bool {
        self.0.contains_key(key)
    }
}

/// Returns when the task expires, if it has ended permanently and has a lifetime.
fn expiry(cache: &ObjectCache, task: &CachedTask) -> Option<UnixMillis> {
    // A Pod follows Kubernetes' rules, whichever framework runs it.
    if task.final_state().is_none() || task.meta.deleting || task.pod.is_some() {
        return None;
    }
    // A pilot's controller deletes it once its rows are recorded.
    if task.is_pilot {
        return None;
    }
    let default = || cache.frameworks.get(&task.framework)?.task_ttl;
    let ttl = task.ttl.or_else(default)?;
    Some(task.ended_at.saturating_add(ttl.max(TTL_MIN)))
}
