//! Dispatches a cache change: first to the queue and the allocator, then to the explainer, then to
//! the reconcilers.

use std::sync::Arc;

use super::ControllerCore;
use crate::effect::QueuedWrite;
use crate::model::{CachedPool, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{
    CacheChange, ListWatchEvent, ObjectDelta, WatchedEvent, changes_bound_task_limit,
};
use crate::time::UnixMillis;

impl ControllerCore {
    pub(super) fn apply_watched(&mut self, watched: WatchedEvent, now: UnixMillis) {
        let offers_listed = matches!(watched, WatchedEvent::Offer(ListWatchEvent::Synced(_)));
        if matches!(watched, WatchedEvent::Task(ListWatchEvent::Synced(_))) {
            self.allocator.parts().ledger.finish_loading();
        }
        for change in self.cache.apply(watched, now) {
            self.observe(&change, now);
        }
        if offers_listed {
            self.allocator.on_offers_listed(&self.cache);
        }
    }

    pub(super) fn apply_listed_task(&mut self, task: CachedTask, now: UnixMillis) {
        // Nothing is placed before the first list is complete. During a later list, placement goes on.
        if !self.cache.tasks.is_synced() {
            self.allocator.parts().ledger.start_loading();
        }
        for change in self.cache.apply_task(task, now) {
            self.observe(&change, now);
        }
    }

    pub(super) fn observe(&mut self, change: &CacheChange, now: UnixMillis) {
        let writes = self.update_scheduler(change, now);
        self.push(writes);
        // A task that an affinity or spread rule blocks may fit now, although nothing was freed.
        if change.alters_topology() {
            self.allocator.mark_freed();
        }
        if change.alters_pool_access() {
            let writes = self.allocator.observe_pool_access(&self.cache);
            self.push(writes);
        }
        self.allocator
            .demands_mut()
            .observe(change, &self.cache, now);
        self.recovery.observe(change, &self.cache);
        self.inherited_tasks.observe(change, &self.cache, now);
        self.spending.observe(change, &self.cache, now);
        self.preemptor.observe(change);
        self.agent_groups.observe(change, &self.cache, now);
        self.starts.observe(change, now);
        self.explainer.observe(change, now);
        if matches!(change, CacheChange::Task(_)) {
            self.placeholder_explainer.invalidate();
        } else {
            self.placeholder_explainer.observe(change, now);
        }
        for reconciler in &mut self.reconcilers {
            reconciler.observe(change, &self.cache, now);
        }
    }

    /// Applies a change to the queue and the allocator.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "only the reconcilers handle the remaining kinds"
    )]
    fn update_scheduler(&mut self, change: &CacheChange, now: UnixMillis) -> Vec<QueuedWrite> {
        match change {
            CacheChange::Pool(delta) => {
                let order = |pool: &Option<Arc<CachedPool>>| {
                    let pool = pool.as_ref()?;
                    let prices = pool.budget.map(|budget| (budget, pool.reserve_price));
                    Some((pool.policy, pool.ageing, pool.preemption, prices))
                };
                // A pool's status changes constantly and a pool can have many frameworks, so
                // reorder the queue only if a setting that orders it changed.
                if order(&delta.old) != order(&delta.new) {
                    self.reorder_pool(&delta.latest().name, now);
                }
                self.allocator.observe_pool(delta)
            }
            CacheChange::Framework(delta) => {
                let key = &delta.latest().key;
                self.queue.reorder(&self.cache, key, now);
                self.allocator.observe_framework(delta)
            }
            CacheChange::Task(delta) => self.observe_task(delta, now),
            CacheChange::Group(delta) => {
                self.queue.regroup(&self.cache, delta.latest(), now);
                self.allocator.request_round();
                Vec::new()
            }
            CacheChange::Reservation(delta) => {
                self.allocator.observe_reservation(&self.cache, delta)
            }
            CacheChange::Quota(delta)
                if changes_bound_task_limit(delta)
                    || self.allocator.depends_on_quota(&delta.latest().key) =>
            {
                self.allocator.mark_freed();
                self.explainer.invalidate();
                self.placeholder_explainer.invalidate();
                Vec::new()
            }
            CacheChange::Volume(delta) => self.allocator.observe_volume(delta),
            CacheChange::Offer(delta) => {
                self.allocator.request_round();
                self.allocator.observe_offer(&self.cache, delta)
            }
            CacheChange::Agent(delta) => self.allocator.observe_agent(&self.cache, delta),
            CacheChange::Service(delta) => {
                self.allocator.observe_service(delta);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    fn observe_task(
        &mut self,
        delta: &ObjectDelta<CachedTask>,
        now: UnixMillis,
    ) -> Vec<QueuedWrite> {
        if self.synced {
            log_progress(delta);
        }
        self.queue.observe(&self.cache, delta, now);
        self.queue.regroup_pods(&self.cache, delta, now);
        self.queue.regroup_evicted(&self.cache, delta, now);
        self.allocator.request_round();
        let mut writes = self.allocator.observe_task(&self.cache, delta);
        self.hold_for_successor(delta, now);
        let task = delta.latest();
        let old = delta.old.as_deref();
        if task.is_pending() {
            self.dequeue_if_assumed(&task.key);
        }
        // It may be shorter than the tasks for which its class was blocked.
        if task.run_duration().is_some()
            && !old.is_some_and(CachedTask::is_pending)
            && self.allocator.allows_backfill()
        {
            self.queue.unblock_class_of(&task.key);
        }

        // The task has just started, and may have brought its pool to `maxRunning`. Take back the
        // offers on which launches would now be refused.
        if let Some(pool) = &task.pool
            && task.is_active()
            && !old.is_some_and(CachedTask::is_active)
            && !self.allocator.offers().is_empty()
        {
            writes.extend(self.allocator.rescind_at_cap(&self.cache, pool));
        }
        writes
    }

    pub(super) fn reorder_pool(&mut self, pool: &ObjectName, now: UnixMillis) {
        let frameworks = self
            .cache
            .frameworks
            .iter()
            .filter(|framework| framework.all_pools().any(|name| name == pool));
        let keys: Vec<ObjectKey> = frameworks.map(|framework| framework.key.clone()).collect();
        for key in keys {
            self.queue.reorder(&self.cache, &key, now);
        }
    }
}

/// Logs a committed binding or change of state, whoever has written it. The agent's span `run` has
/// the same fields, so one search follows a task through both logs.
fn log_progress(delta: &ObjectDelta<CachedTask>) {
    let Some(new) = delta.new.as_deref() else {
        return;
    };
    let task = &new.key;
    let uid = &new.meta.uid;
    let attempt = new.attempt;

    if let Some(agent) = &new.agent
        && delta.differs(|task| (&task.agent, task.attempt))
    {
        tracing::debug!(%task, %uid, attempt, %agent, "task bound");
    }
    if delta.differs(|task| task.state) {
        tracing::debug!(%task, %uid, attempt, state = ?new.state, "task state changed");
    }
}
