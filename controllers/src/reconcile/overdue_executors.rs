//! Preempts a Mesos executor that does not stop a preempted task. The agent can only send it KILL.
//!
//! That also ends the executor's other tasks, and many executors have grace periods of their own. So an
//! executor gets its pool's whole bound, whatever the task's grace period is.

use std::collections::BTreeMap;

use manifests::kinds::recovery::HoldScope;
use manifests::lifecycle::TaskState;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::evict::{EvictionCause, evict};
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};

/// The interval between checks. An executor also gets this long to report the task's end.
const CHECK_INTERVAL_MS: u64 = 5_000;

/// Watches the preempted tasks of executors until they end.
#[derive(Debug, Default)]
pub(super) struct OverdueExecutorReconciler {
    /// The tasks, each with the time since which this leader has waited for it.
    awaited: BTreeMap<ObjectKey, u64>,
    next_check_ms: u64,
}

impl Reconciler for OverdueExecutorReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, now_ms: u64) {
        let CacheChange::Task(delta) = change else {
            return;
        };
        let key = &delta.latest().key;
        if delta.new.as_deref().is_some_and(is_awaited) {
            self.awaited.entry(key.clone()).or_insert(now_ms);
        } else {
            self.awaited.remove(key);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        if self.awaited.is_empty() {
            return result;
        }
        if self.next_check_ms <= now_ms {
            self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
            for (key, since_ms) in &self.awaited {
                result
                    .writes
                    .extend(preempt_if_overdue(cluster.cache, key, *since_ms, now_ms));
            }
        }
        result.wake_ms = Some(self.next_check_ms);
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
    since_ms: u64,
    now_ms: u64,
) -> Option<ReconcileWrite> {
    let task = cache.tasks.get(key)?;
    let bound = cache.run_time_of(cache.charged_pool(task)?).grace_bound();
    let wait_ms = bound
        .ms()
        .max(task.stop_ms())
        .saturating_add(CHECK_INTERVAL_MS);
    if now_ms
        < cache
            .recovery
            .deadline_ms(HoldScope::Cluster, since_ms, wait_ms)?
    {
        return None;
    }
    let executor = cache.tasks.get(&key.sibling(task.executor.as_ref()?))?;
    let message = format!(
        "it did not stop the preempted task {} within {bound}",
        key.name
    );
    let operations = evict(executor, EvictionCause::Preempted, &message, now_ms);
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
            fixture.now_ms += 300_000;
            assert_eq!(fixture.reconcile().writes, []);
            fixture.now_ms += CHECK_INTERVAL_MS;
            let writes = fixture.reconcile().writes;
            assert_eq!(writes.len(), count, "{reason}");
            assert!(writes.iter().all(|write| &*write.object.key.name == "e"));
        }
    }
}
