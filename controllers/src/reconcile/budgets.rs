//! Maintains the status of PodDisruptionBudgets: expected tasks, healthy tasks and allowed
//! disruptions.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue};
use crate::budgets::{DisruptionBudget, DisruptionBudgets, selects_task};
use crate::effect::WriteOutcome;
use crate::model::{CachedTask, ObjectKey, ObjectRef, RawObject};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::ops;

/// Minimum interval between recounts of the budgets. A delay is safe because the status is
/// informational: the eviction code computes the budgets itself.
const RECOUNT_INTERVAL_MS: u64 = 500;

/// Reconciles the status of disruption budgets.
#[derive(Debug, Default)]
pub(super) struct BudgetReconciler {
    work_queue: WorkQueue<ObjectKey>,
    /// Whether any budget is marked for a recount.
    dirty: bool,
    next_ms: u64,
}

impl BudgetReconciler {
    fn mark(&mut self, budget: &ObjectKey) {
        self.work_queue.mark(budget.clone());
        self.dirty = true;
    }

    /// Marks every budget whose selector matches the task, so that it is recounted.
    fn mark_selecting(&mut self, task: &CachedTask, cache: &ObjectCache) {
        let first = task.key.sibling("");
        let budgets = cache.budgets.iter_from(&first);
        for budget in budgets.take_while(|b| b.key.namespace == task.key.namespace) {
            if selects_task(&budget.object, task) {
                self.mark(&budget.key);
            }
        }
    }
}

impl Reconciler for BudgetReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now_ms: u64) {
        if let CacheChange::Budget(delta) = change {
            self.mark(&delta.latest().key);
        }
        if let CacheChange::Task(delta) = change
            && !cache.budgets.is_empty()
        {
            for task in delta.versions() {
                self.mark_selecting(task, cache);
            }
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        if self.dirty && now_ms < self.next_ms {
            result.wake_ms = Some(self.next_ms);
            return result;
        }
        let marked = self.work_queue.take_due(now_ms);
        self.dirty = false;
        if !marked.is_empty() {
            self.next_ms = now_ms + RECOUNT_INTERVAL_MS;
            let budgets = DisruptionBudgets::from_cache(cluster.cache);
            for key in marked {
                let stored = cluster.cache.budgets.get(&key);
                let counted = stored.zip(budgets.get(&key));
                let status = counted
                    .and_then(|(of, now)| changed_status(of, now, now_ms).map(|new| (of, new)));
                if let Some((of, status)) = status {
                    result.writes.push(ReconcileWrite::status(&**of, &status));
                    self.work_queue.write_started(key);
                }
            }
        }
        result.wake_ms = self.work_queue.next_ms();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now_ms: u64) {
        self.work_queue
            .write_completed(&about.key, outcome.is_ok(), now_ms);
        self.dirty = true;
    }
}

/// Returns the status to write, if it differs from the stored one.
fn changed_status(
    budget: &RawObject<PodDisruptionBudget>,
    counted: &DisruptionBudget,
    now_ms: u64,
) -> Option<Value> {
    let generation = budget.object.metadata.generation;
    // As in Kubernetes, a budget that selects no tasks allows no disruptions.
    let counts = [
        counted.healthy,
        counted.desired(),
        counted.allowed(),
        counted.expected,
    ];
    let stored = budget.object.status.as_ref();
    let same = stored.is_some_and(|status| {
        let known = [
            status.current_healthy,
            status.desired_healthy,
            status.disruptions_allowed,
            status.expected_pods,
        ];
        known == counts.map(Some) && status.observed_generation == generation
    });
    if same {
        return None;
    }
    let [healthy, desired, allowed, expected] = counts;
    let (holds, reason) = if allowed > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };
    Some(json!({
        "currentHealthy": healthy,
        "desiredHealthy": desired,
        "disruptionsAllowed": allowed,
        "expectedPods": expected,
        "observedGeneration": generation,
        "conditions": [{
            "type": "DisruptionAllowed",
            "status": holds,
            "reason": reason,
            "message": "",
            "lastTransitionTime": ops::format_time(now_ms),
            "observedGeneration": generation,
        }],
    }))
}
