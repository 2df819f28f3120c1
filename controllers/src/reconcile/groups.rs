//! Task groups: creates the member tasks, keeps each task in sync with its entry in `spec.tasks`,
//! and maintains the group's status.
//!
//! A group modifies and counts only the tasks that it created. `status.members` records the version
//! of the entry that each task was created from. If a user deletes or edits a member task, the
//! group therefore leaves it that way until its entry changes.

mod expectations;
mod members;
mod status;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use expectations::GroupExpectations;
use stoa_manifests::duration::Span;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{CachedGroup, CachedTask, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta, object_ref};
use crate::time::UnixMillis;

/// Retry delay for members that the server rejected. Fixing the cause needs user action.
const RETRY_DELAY: Span = Span::from_secs(10);

/// Reconciles task groups.
#[derive(Debug)]
pub(super) struct GroupReconciler {
    work_queue: WorkQueue<ObjectKey>,
    /// Groups whose members could not be created as specified.
    retries: WorkQueue<ObjectKey>,
    expectations: BTreeMap<ObjectKey, GroupExpectations>,
}

impl Default for GroupReconciler {
    fn default() -> Self {
        Self {
            work_queue: WorkQueue::default(),
            retries: WorkQueue::with_retry_delay(RETRY_DELAY.as_duration()),
            expectations: BTreeMap::new(),
        }
    }
}

impl Reconciler for GroupReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Group(delta) = change {
            self.observe_group(delta);
        } else if let CacheChange::Task(delta) = change {
            self.observe_task(delta, cache);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        for key in self.retries.take_due(now) {
            if let Some(expectations) = self.expectations.get_mut(&key) {
                (expectations.rejection, expectations.retry_scheduled) = (None, false);
            }
            self.work_queue.mark(key);
        }
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("groups", &key);
            if self.reconcile_group(cluster.cache, &key, now, &mut result) {
                self.work_queue.hold(key);
            }
        }
        let times = [self.work_queue.next_wake(), self.retries.next_wake()];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        let key = &about.key;
        let expectations = self.expectations.get_mut(key);
        let newly_rejected =
            expectations.is_some_and(|expectations| expectations.on_write_result(outcome));
        if newly_rejected {
            // Report the rejection in the status immediately.
            self.work_queue.mark(key.clone());
        }
        self.work_queue
            .write_completed(key, newly_rejected || outcome.is_ok(), now);
    }
}

impl GroupReconciler {
    fn observe_group(&mut self, delta: &ObjectDelta<CachedGroup>) {
        let key = &delta.latest().key;
        let both = delta.old.as_ref().zip(delta.new.as_ref());
        if both.is_none_or(|(old, new)| old.meta.uid != new.meta.uid) {
            self.expectations.remove(key);
        } else if both.is_some_and(|(old, new)| old.spec != new.spec)
            && let Some(expectations) = self.expectations.get_mut(key)
        {
            expectations.rejection = None;
        }
        self.work_queue.mark(key.clone());
    }

    fn observe_task(&mut self, delta: &ObjectDelta<CachedTask>, cache: &ObjectCache) {
        for task in delta.versions() {
            let Some(group) = &task.group else { continue };
            if let Some(expectations) = self.expectations.get_mut(group) {
                expectations.observe(delta);
            }
            self.work_queue.mark(group.clone());
        }
        if delta.new.is_none() && !cache.groups.is_empty() {
            self.on_name_freed(&delta.latest().key, cache);
        }
    }

    /// Marks the groups that may have been waiting for this task name to become free.
    fn on_name_freed(&mut self, task: &ObjectKey, cache: &ObjectCache) {
        for (end, _) in task.name.match_indices('-') {
            let group = task.sibling(&task.name[..end]);
            if cache.groups.get(&group).is_some() {
                self.work_queue.mark(group);
            }
        }
    }

    /// Reconciles one group: first its members, then its status. Returns whether a write was
    /// issued.
    fn reconcile_group(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now: UnixMillis,
        result: &mut ReconcileResult,
    ) -> bool {
        // Tasks that exist follow the spec at once. The cache keeps them pending for the parents.
        let is_due = |group: &&Arc<CachedGroup>| {
            let is_early = group.awaits_parents() && group.status.members.is_empty();
            // A cancelled group must end now, and its tasks will not start.
            let is_cancelled = group.spec.tasks.iter().all(|member| member.spec.killed);
            !group.meta.deleting && (!is_early || is_cancelled)
        };
        let Some(group) = cache.groups.get(key).filter(is_due) else {
            return false;
        };
        let expectations = self.expectations.entry(key.clone()).or_default();
        let late = !expectations.is_satisfied(cache, group);
        if (late || expectations.rejection.is_some())
            && !std::mem::replace(&mut expectations.retry_scheduled, true)
        {
            self.retries.postpone(key.clone(), now);
        }
        if late {
            return false;
        }
        let members = members::diff_all(cache, group, expectations);
        if expectations.rejection.is_none() {
            let plan = writes::plan(cache, group, &members);
            if !plan.operations.is_empty() {
                expectations.expect_versions(plan.awaited);
                result.writes.push(ReconcileWrite {
                    object: object_ref(&**group),
                    operations: plan.operations,
                });
                return true;
            }
        }
        let status = status::compute(group, &members, expectations.rejection.as_deref(), now);
        if status == group.status {
            return false;
        }
        result.records.extend(status::failure_event(group, &status));
        result.writes.push(status::write(group, &status));
        true
    }
}
