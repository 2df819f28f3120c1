//! The hot path of a step: demands, nominations, an allocation round, and preemption.

use super::ControllerCore;
use crate::allocator::AllocatorParts;
use crate::demand::DemandContext;
use crate::model::CachedTask;
use crate::object_cache::{CacheChange, ObjectDelta};
use crate::preempt::{PreemptionContext, Preemptor};
use crate::time::UnixMillis;

impl ControllerCore {
    /// Expires offers, then runs a round that binds tasks and makes offers.
    pub(super) fn allocate(&mut self, now: UnixMillis) {
        for pool in self.spending.update(&mut self.cache, now) {
            self.reorder_pool(&pool, now);
            self.allocator.mark_freed();
            self.explainer.invalidate();
        }

        let writes = self.allocator.resend_bindings(&self.cache);
        self.push(writes);
        self.requeue_unbound(now);
        self.queue.unpark_due(&self.cache, now);
        let writes = self.allocator.expire(now);
        self.push(writes);
        self.allocator.update_daemon_holds(&self.cache);
        self.update_demands(now);

        let has_changes = self.allocator.poll_round_due() || self.preemptor.is_due(now);
        let due = has_changes
            || self.queue.active_frameworks().next().is_some()
            || !self.queue.unchecked_choosers.is_empty();
        if due && self.may_place() {
            self.run_round(now);
            self.starts.invalidate(now);
            self.allocator.update_daemon_holds(&self.cache);
            // Nothing must be preempted for a task or placeholder that has just got an offer.
            self.update_demands(now);
            self.preempt(now);
        }
    }

    fn run_round(&mut self, now: UnixMillis) {
        let _span = tracing::debug_span!("round", epoch = self.epoch).entered();
        let (preemptor, mut context) = self.preemption(now);
        let mut ready = preemptor.take_ready(&mut context);
        let nominated = ready.len();
        ready.extend(preemptor.take_successors(&mut context));
        let (writes, unplaced) =
            self.allocator
                .run_round(&self.cache, &mut self.queue, &ready, now);
        if !writes.is_empty() {
            tracing::debug!(writes = writes.len(), "bindings and offers planned");
        }
        self.push(writes);

        // `ready` ends with the successors of deleted Pods. Only the nominations before them count
        // as failed.
        for at in unplaced.into_iter().filter(|at| *at < nominated) {
            self.preemptor.record_failed_nomination(&ready[at], now);
        }
    }

    fn preempt(&mut self, now: UnixMillis) {
        let (preemptor, mut context) = self.preemption(now);

        // Rescinding an offer loses no work, so try that before evicting tasks.
        let offers = preemptor.rescind_for_blocked(&mut context);
        let writes = self.allocator.rescind_all(offers);
        self.push(writes);
        let (preemptor, mut context) = self.preemption(now);
        let pass = preemptor.run_pass(&mut context);
        let writes = self.allocator.rescind_all(pass.offers);
        self.push(writes.into_iter().chain(pass.writes));
        self.record_events(pass.records, now);
        // Holds and failed searches are not in the cache.
        if self.preemptor.take_new_failure() || self.allocator.parts().starvation.take_changed() {
            self.explainer.invalidate();
            self.placeholder_explainer.invalidate();
            self.agent_groups.invalidate();
        }
    }

    /// Keeps the capacity of a deleted Pod for its successor, if anything else could take it.
    pub(super) fn hold_for_successor(&mut self, delta: &ObjectDelta<CachedTask>, now: UnixMillis) {
        if !self.queue.is_empty() || !self.allocator.externals().is_empty() {
            let (preemptor, mut context) = self.preemption(now);
            preemptor.hold_for_successor(&mut context, delta);
        }
    }

    fn preemption(&mut self, now: UnixMillis) -> (&mut Preemptor, PreemptionContext<'_>) {
        let AllocatorParts {
            ledger,
            shares,
            starvation,
            offers,
            demands,
            ..
        } = self.allocator.parts();
        let context = PreemptionContext {
            demands,
            cache: &self.cache,
            ledger,
            shares,
            starvation,
            offers,
            queue: &self.queue,
            now,
        };
        (&mut self.preemptor, context)
    }

    fn update_demands(&mut self, now: UnixMillis) {
        let AllocatorParts {
            demands,
            ledger,
            shares,
            offers,
            ..
        } = self.allocator.parts();
        shares.set_total(ledger.total());
        let mut context = DemandContext {
            cache: &mut self.cache,
            queue: &mut self.queue,
            ledger,
            shares,
            offers,
            preemptor: &mut self.preemptor,
            now,
        };
        let changes = demands.update(&mut context);
        let has_changed_queue = std::mem::take(&mut demands.has_changed_queue);

        for delta in changes {
            self.allocator.request_round();
            self.agent_groups.invalidate();
            self.placeholder_explainer
                .observe(&CacheChange::Task(delta), now);
        }
        if has_changed_queue {
            self.allocator.request_round();
            self.agent_groups.invalidate();
            self.explainer.invalidate();
        }
    }
}
