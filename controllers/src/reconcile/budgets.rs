//! Maintains the status of PodDisruptionBudgets: expected tasks, healthy tasks and allowed
//! disruptions.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};
use stoa_client::index::SelectorIndex;
use stoa_manifests::duration::Span;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::budgets::{DisruptionBudget, budget_selector};
use crate::effect::WriteOutcome;
use crate::model::{ObjectKey, ObjectRef, RawObject};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// Minimum interval between recounts of the budgets. A delay is safe because the status is
/// informational: the eviction code computes the budgets itself.
const RECOUNT_INTERVAL: Span = Span::from_ms(500);

/// Reconciles the status of disruption budgets.
#[derive(Debug, Default)]
pub(super) struct BudgetReconciler {
    work_queue: WorkQueue<ObjectKey>,
    selectors: SelectorIndex<ObjectKey>,
    /// Whether any budget is marked for a recount.
    dirty: bool,
    next_at: UnixMillis,
}

impl BudgetReconciler {
    fn mark(&mut self, budget: &ObjectKey) {
        self.work_queue.mark(budget.clone());
        self.dirty = true;
    }
}

impl Reconciler for BudgetReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Budget(delta) = change {
            let key = &delta.latest().key;
            let selector = delta.new.as_deref().and_then(budget_selector);
            self.selectors.set(key, &key.namespace, selector.cloned());
            self.mark(key);
        } else if let CacheChange::Task(delta) = change {
            for task in delta.versions() {
                for budget in self.selectors.selecting(&task.key.namespace, &task.labels) {
                    self.mark(&budget);
                }
            }
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        if self.dirty && now < self.next_at {
            result.wake_at = Some(self.next_at);
            return result;
        }
        let marked = self.work_queue.take_due(now);
        self.dirty = false;
        if !marked.is_empty() {
            self.next_at = now + RECOUNT_INTERVAL;
            for key in marked {
                let _span = enter_span("budgets", &key);
                let Some(of) = cluster.cache.budgets.get(&key) else {
                    continue;
                };
                let counted = DisruptionBudget::count(of, cluster.cache);
                if let Some(status) = changed_status(of, &counted, now) {
                    result.writes.push(ReconcileWrite::status(&**of, &status));
                    self.work_queue.hold(key);
                }
            }
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.work_queue
            .write_completed(&about.key, outcome.is_ok(), now);
        self.dirty = true;
    }
}

/// Returns the status to write, if it differs from the stored one.
fn changed_status(
    budget: &RawObject<PodDisruptionBudget>,
    counted: &DisruptionBudget,
    now: UnixMillis,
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
            "lastTransitionTime": txn::format_time(now),
            "observedGeneration": generation,
        }],
    }))
}
