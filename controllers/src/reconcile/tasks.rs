//! Performs the steps of the task lifecycle that no agent performs. It removes the finalizer of a
//! terminated task, terminates a task that was killed while pending, requeues a task for a retry,
//! shortens an overlong backoff, and lets a task try again the agents on which it could not start.

mod avoidance;
mod backoff;
mod evicted;
mod finalize;
mod retry;

pub(super) use finalize::remove_agent_finalizer;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::{ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::time::UnixMillis;

/// Reconciles tasks that are terminated, killed, terminating, or in an overlong backoff.
#[derive(Debug, Default)]
pub(super) struct TaskReconciler {
    work_queue: WorkQueue<ObjectKey>,
}

impl Reconciler for TaskReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Task(delta) = change
            && let Some(task) = &delta.new
            && (task.state.is_terminal()
                || task.killed
                || task.meta.deleting
                || task.capped_backoff_end.is_some()
                || avoidance::end_of(task).is_some())
        {
            self.work_queue.mark(task.key.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("tasks", &key);
            let Some(task) = cluster.cache.tasks.get(&key) else {
                continue;
            };
            let needs = finalize::finalize(task, now)
                .or_else(|| retry::retry(task, now))
                .or_else(|| evicted::report_eviction(task))
                .or_else(|| backoff::shorten(task, now))
                .or_else(|| avoidance::end(task, now));
            if let Some(operations) = needs {
                let object = object_ref(&**task);
                result.writes.push(ReconcileWrite { object, operations });
                self.work_queue.hold(key);
            } else if let Some(at) = avoidance::end_of(task) {
                self.work_queue.mark_at(key, at);
            }
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.work_queue
            .write_completed(&about.key, outcome.is_ok(), now);
    }
}
