//! Preempts a Mesos executor that does not stop a preempted task. The agent can only send it KILL.
//!
//! That also ends the executor's other tasks, and many executors have grace periods of their own. So an
//! executor gets its pool's whole bound, whatever the task's grace period is.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::lifecycle::TaskState;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::evict::{EvictionCause, evict};
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::time::{PausedDeadlines, UnixMillis};

/// The interval between checks. An executor also gets this long to report the task's end.
const CHECK_INTERVAL: Span = Span::from_secs(5);

/// Watches the preempted tasks of executors until they end.
#[derive(Debug, Default)]
pub(super) struct OverdueExecutorReconciler {
    /// The tasks, each with the time since which this leader has waited for it.
    awaited: BTreeMap<ObjectKey, UnixMillis>,
    next_check: UnixMillis,
}

impl Reconciler for OverdueExecutorReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, now: UnixMillis) {
        let CacheChange::Task(delta) = change else {
            return;
        };
        let key = &delta.latest().key;
        if delta.new.as_deref().is_some_and(is_awaited) {
            self.awaited.entry(key.clone()).or_insert(now);
        } else {
            self.awaited.remove(key);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        if self.awaited.is_empty() {
            return result;
        }
        if self.next_check <= now {
            self.next_check = now + CHECK_INTERVAL;
            for (key, since) in &self.awaited {
                result
                    .writes
                    .extend(preempt_if_overdue(cluster.cache, key, *since, now));
            }
        }
        result.wake_at = Some(self.next_check);
        result
    }
}

fn is_awaited(task: &CachedTask) -> bool {
    task.is_in_executor()
        && task.is_preempted()
        && task.is_active()
        && task.state != TaskState::Unreachable
}

fn preempt_if_overdue(
    cache: &ObjectCache,
    key: &ObjectKey,
    since: UnixMillis,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    let task = cache.tasks.get(key)?;
    let bound = cache.run_time_of(cache.charged_pool(task)?).grace_bound();
    let wait = bound
        .max(task.stop_duration())
        .saturating_add(CHECK_INTERVAL);
    if now < cache.recovery.deadline(HoldScope::Cluster, since, wait)? {
        return None;
    }
    let executor = cache.tasks.get(&key.sibling(task.executor.as_ref()?))?;
    let message = format!(
        "it did not stop the preempted task {} within {bound}",
        key.name
    );
    let operations = evict(executor, EvictionCause::Preempted, &message, now);
    let object = object_ref(&**executor);
    (!operations.is_empty()).then_some(ReconcileWrite { object, operations })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::reconcile::tests::ReconcilerFixture;

    #[test]
    fn an_executor_is_preempted_once_its_task_has_outlasted_the_pools_bound() {
        for (reason, count) in [("Reclaimed", 1), ("Drained", 0)] {
            let mut fixture = ReconcilerFixture::new(OverdueExecutorReconciler::default());
            let spec = json!({ "framework": "f", "agent": "n1", "pool": "a", "mesos": {} });
            let mut task = json!({ "spec": spec, "status": { "state": "Running" } });
            fixture.observe("frameworks", "f", json!({ "spec": { "pool": "a" } }));
            fixture.observe("tasks", "e", task.clone());
            task["spec"]["executor"] = json!("e");
            task["status"]["eviction"] = json!({ "reason": reason });
            fixture.observe("tasks", "t", task);
            fixture.now += Span::from_secs(300);
            assert_eq!(fixture.reconcile().writes, []);
            fixture.now += CHECK_INTERVAL;
            let writes = fixture.reconcile().writes;
            assert_eq!(writes.len(), count, "{reason}");
            assert!(writes.iter().all(|write| &*write.object.key.name == "e"));
        }
    }
}
