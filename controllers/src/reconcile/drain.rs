//! Drains agents: on request, for maintenance windows, and for `NoExecute` taints that a task does
//! not tolerate.
//!
//! | agent state | action |
//! |---|---|
//! | `spec.drain` without `since` | cordon it and start the drain |
//! | a `spec.maintenance` window starts | the same, until the window ends |
//! | its host has been given notice | evict each task one grace period before the end, despite budgets |
//! | uncordoned during a drain | cancel the drain and the current window |
//!
//! As in Kubernetes, a drain evicts as many tasks at once as disruption budgets allow. A task that
//! would not restart is left to finish. After the drain's deadline, all tasks are evicted. Taint
//! evictions ignore budgets. A group is evicted as a whole, also from other agents.
//!
//! `transitions.rs` implements the table, `decision.rs` decides about each task, and `progress.rs`
//! reports progress.

mod decision;

mod transitions;

mod progress;

use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent::DRAINED;

use self::decision::{DrainBlocker, DrainDecision, decide, notice_at};
use super::pending_evictions::PendingEvictions;
use super::{
    ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span, taints,
};
use crate::budgets::DisruptionBudgets;
use crate::effect::WriteOutcome;
use crate::evict::{EvictionCause, evicted_together};
use crate::model::{CachedAgent, CachedTask, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;

/// Retry interval for tasks that wait for a disruption budget or for other evictions.
const RETRY_DELAY: Span = Span::from_secs(2);

/// Drains agents.
#[derive(Debug, Default)]
pub(super) struct DrainReconciler {
    work_queue: WorkQueue<ObjectName>,
    evictions: PendingEvictions,
}

impl Reconciler for DrainReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Agent(delta) = change {
            if delta.versions().any(|agent| needs_reconcile(agent)) {
                self.work_queue.mark(delta.latest().name.clone());
            }
        } else if change.alters_tolerations() {
            self.observe_recovery(cache);
        } else if let CacheChange::Task(delta) = change {
            self.evictions.observe(delta);
            for agent in delta.versions().filter_map(|task| task.agent.as_ref()) {
                if cache
                    .agents
                    .get(agent)
                    .is_some_and(|agent| needs_reconcile(agent))
                {
                    self.work_queue.mark(agent.clone());
                }
            }
        }
    }

    fn observe_recovery(&mut self, cache: &ObjectCache) {
        for agent in cache.agents.iter().filter(|agent| needs_reconcile(agent)) {
            self.work_queue.mark(agent.name.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let mut budgets = None;
        for name in self.work_queue.take_due(now) {
            let _span = enter_span("drain", &name);
            let next_at = cluster.cache.agents.get(&name).and_then(|agent| {
                let Some(transition) = transitions::next_transition(agent, now) else {
                    return self.evict_tasks(cluster.cache, agent, &mut budgets, &mut result, now);
                };
                result.writes.push(transition.write(agent, now));
                result.records.extend(transition.event(agent));
                self.work_queue.hold(name.clone());
                None
            });
            self.work_queue.set_timer(&name, next_at);
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        if about.resource_type.plural == "agents" {
            self.work_queue
                .write_completed(&about.key.name, outcome.is_ok(), now);
        } else if outcome.is_err()
            && let Some(agent) = self.evictions.forget(&about.key)
        {
            self.work_queue.postpone(agent, now);
        }
    }
}

impl DrainReconciler {
    /// Evicts the tasks that must leave the agent and updates the agent's `Drained` condition.
    /// Returns the time of the next reconcile.
    fn evict_tasks(
        &mut self,
        cache: &ObjectCache,
        agent: &CachedAgent,
        budgets: &mut Option<DisruptionBudgets>,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let mut next_at = vec![transitions::next_wake(cache, agent, now)];
        let mut left: Vec<(DrainBlocker, &ObjectKey)> = Vec::new();
        for task in cache.tasks_on(&agent.name) {
            next_at.push(notice_at(task, agent).filter(|at| now < *at));
            let together = evicted_together(cache, task);
            let group: Vec<&CachedTask> = together.iter().map(|task| &***task).collect();
            let may_stop = || ensure_budgets(budgets, cache).may_stop_all(&group);
            let decision = if self.evictions.contains(&task.key) {
                DrainDecision::Blocked(DrainBlocker::Stopping(None))
            } else {
                decide(cache, task, &group, agent, may_stop, now)
            };
            let blocker = match decision {
                DrainDecision::Keep(until) => {
                    next_at.push(until);
                    continue;
                }
                DrainDecision::Blocked(blocker) => blocker,
                DrainDecision::Evict(_) if self.evictions.is_full() => DrainBlocker::Throttled,
                DrainDecision::Evict(why) => {
                    group
                        .iter()
                        .for_each(|task| ensure_budgets(budgets, cache).record_eviction(task));
                    self.evictions.request_eviction(
                        &together,
                        EvictionCause::Drained,
                        &why,
                        now,
                        result,
                    );
                    DrainBlocker::Stopping(None)
                }
            };
            next_at.push(blocker.next_wake(now, RETRY_DELAY));
            left.push((blocker, &task.key));
        }
        let changed = progress::updated_conditions(cache, agent, left, now);
        if let Some(conditions) = changed {
            let status = json!({ "conditions": conditions });
            result
                .writes
                .push(ReconcileWrite::status_if_unchanged(agent, &status));
            result
                .records
                .extend(progress::drained_event(agent, &conditions));
            self.work_queue.hold(agent.name.clone());
        }
        next_at.into_iter().flatten().min()
    }
}

/// Returns the disruption budgets, computing them on first use.
fn ensure_budgets<'a>(
    budgets: &'a mut Option<DisruptionBudgets>,
    cache: &ObjectCache,
) -> &'a mut DisruptionBudgets {
    budgets.get_or_insert_with(|| DisruptionBudgets::from_cache(cache))
}

/// Whether the agent has a drain, a notice, a maintenance window, a `NoExecute` taint or a
/// `Drained` condition.
fn needs_reconcile(agent: &CachedAgent) -> bool {
    agent.drain.is_some()
        || agent.ends_at().is_some()
        || !agent.maintenance.is_empty()
        || agent.taints.iter().any(taints::evicts)
        || agent.conditions.iter().any(|known| known.kind == DRAINED)
}

#[cfg(test)]
mod tests;
