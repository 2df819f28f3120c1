//! `ControllerCore`: takes events and returns effects for the I/O layer (`edge`) to perform. It is
//! pure: the caller passes in the time, and each step returns the time of the next step.
//!
//! An event updates the object cache and marks whatever depends on the changed object as dirty. A
//! step then plans from the current state, so a change, a timer and a restart all take the same
//! path. Offers and their acceptance are the hot path and are handled here. The reconcilers do
//! everything else, in sequence.

mod allocate;
mod heartbeats;
mod observe;
mod review;
mod scores;
mod write_results;

use stoa_manifests::duration::Span;

use self::heartbeats::HeartbeatInbox;
use self::scores::ScoreCursors;
pub use self::scores::ScoreScope;
use crate::agent_groups::AgentGroupController;
use crate::allocator::Allocator;
use crate::effect::{BatchId, Effect, EventRecord, QueuedWrite, WriteLane, WriteTag};
use crate::event::Event;
use crate::explain::{ExpectedStarts, Explainer};
use crate::object_cache::ObjectCache;
use crate::outbox::WriteOutbox;
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;
use crate::reconcile::restored::RestoreGate;
use crate::reconcile::{self, ReconcileContext, Reconciler};
use crate::recorder::EventBatcher;
use crate::recovery::RecoveryTracker;
use crate::spending::BidSpending;
use crate::task_events::inherited::InheritedTasks;
use crate::time::UnixMillis;

/// Delay before retrying a task whose binding was rejected. By then the cache should have the
/// task's current version.
const BIND_RETRY_DELAY: Span = Span::from_ms(50);

/// Delay before another allocation round, if capacity was released after the last round (for
/// example, by an abandoned nomination).
const FREED_CAPACITY_DELAY: Span = Span::from_ms(250);

/// Settings of the controller core.
#[derive(Clone, Copy, Debug)]
pub struct CoreSettings {
    /// Leadership epoch; part of the names of offers.
    pub epoch: u64,
    /// Distinguishes controller runs within one epoch. Part of offer names, so that an offer from
    /// an earlier run is not mistaken for one from this run.
    pub run: u64,
    /// Time without a heartbeat after which an agent is unreachable.
    pub agent_timeout_ms: u64,
    /// Offer timeout for frameworks that do not set one.
    pub offer_timeout_ms: u64,
}

/// The state and decision logic of all controllers.
#[derive(Debug)]
pub struct ControllerCore {
    /// The latest observed version of every object.
    pub cache: ObjectCache,
    /// Makes offers and charges them to the agents' accounts.
    pub allocator: Allocator,
    /// Pending tasks.
    pub queue: SchedulingQueue,
    epoch: u64,
    preemptor: Preemptor,
    spending: BidSpending,
    agent_groups: AgentGroupController,
    explainer: Explainer,
    placeholder_explainer: Explainer,
    starts: ExpectedStarts,
    score_cursors: ScoreCursors,
    heartbeats: HeartbeatInbox,
    recovery: RecoveryTracker,
    restore_gate: RestoreGate,
    reconcilers: Vec<Box<dyn Reconciler>>,
    outbox: WriteOutbox,
    recorder: EventBatcher,
    inherited_tasks: InheritedTasks,
    /// Whether a step has run since the initial lists of all kinds completed.
    synced: bool,
}

/// The result of one step, for the I/O layer to act on.
#[derive(Debug, Default)]
pub struct StepOutput {
    /// Effects to perform now.
    pub effects: Vec<Effect>,
    /// When to run the next step, unless an event arrives earlier.
    pub wake_ms: Option<u64>,
}

impl ControllerCore {
    /// Creates a core with an empty cache.
    #[must_use]
    pub fn new(settings: CoreSettings) -> Self {
        let agent_timeout = Span::from_ms(settings.agent_timeout_ms);
        let offer_timeout = Span::from_ms(settings.offer_timeout_ms);

        Self {
            cache: ObjectCache::default(),
            allocator: Allocator::new(settings.epoch, settings.run, offer_timeout),
            queue: SchedulingQueue::default(),
            epoch: settings.epoch,
            preemptor: Preemptor::default(),
            spending: BidSpending::default(),
            agent_groups: AgentGroupController::new(settings.epoch, settings.run, agent_timeout),
            explainer: Explainer::default(),
            placeholder_explainer: Explainer::for_placeholders(),
            starts: ExpectedStarts::default(),
            score_cursors: ScoreCursors::default(),
            heartbeats: HeartbeatInbox::default(),
            recovery: RecoveryTracker::new(settings.epoch, agent_timeout),
            restore_gate: RestoreGate::new(agent_timeout),
            reconcilers: reconcile::all(agent_timeout),
            outbox: WriteOutbox::default(),
            recorder: EventBatcher::new(settings.run),
            inherited_tasks: InheritedTasks::default(),
            synced: false,
        }
    }

    /// Makes no forecast of expected starts. No decision depends on it, and it would be most of a simulation's work.
    pub const fn disable_forecast(&mut self) {
        self.starts.is_disabled = true;
    }

    /// Applies an event. [`ControllerCore::step`] then decides what to do about it.
    pub fn handle(&mut self, event: Event, now_ms: u64) {
        let now = UnixMillis::from_ms(now_ms);
        self.allocator.set_time(now);
        match event {
            Event::Watched(watched) => self.apply_watched(watched, now),
            Event::ListedTask(task) => self.apply_listed_task(*task, now),
            Event::BatchCompleted(batch, response) => {
                for completed in self.outbox.complete(batch, response) {
                    self.on_write_result(completed, now);
                }
            }
            Event::Heartbeats(report) => self.heartbeats.put(report, now),
            event @ (Event::NamespacePurged(..)
            | Event::ResourceTypes(_)
            | Event::Metadata(..)
            | Event::OwnersVerified(_)) => {
                for reconciler in &mut self.reconcilers {
                    reconciler.handle_event(&event, &self.cache, now);
                }
            }
            Event::StoredEvents(stored) => {
                for event in self.inherited_tasks.take_missing(&stored, &self.cache, now) {
                    self.recorder.record_past(event, now);
                }
            }
            Event::Tick => {}
        }
    }

    /// Whether the server should reject this transaction instead of waiting for a slow webhook.
    pub(crate) fn avoids_slow_webhooks(&self, batch: BatchId) -> bool {
        self.outbox.avoids_slow_webhooks(batch)
    }

    fn push(&mut self, writes: impl IntoIterator<Item = QueuedWrite>) {
        for write in writes {
            self.outbox.push(write);
        }
    }

    fn record_events(&mut self, records: impl IntoIterator<Item = EventRecord>, now: UnixMillis) {
        for record in records {
            self.recorder.record(record, now);
        }
    }

    /// Requeues tasks whose binding failed.
    fn requeue_unbound(&mut self, now: UnixMillis) {
        for task in self.allocator.take_requeued() {
            self.queue
                .requeue(&self.cache, &task, now, now + BIND_RETRY_DELAY);
            self.allocator.request_round();
        }
    }

    /// Whether the cache is complete and the heartbeats are known. Nothing is decided otherwise.
    #[must_use]
    pub fn is_synced(&self, now: UnixMillis) -> bool {
        self.cache.is_complete() && !self.heartbeats.is_overdue(now)
    }

    /// Plans from the current state. Cheap if nothing has changed.
    pub fn step(&mut self, now_ms: u64) -> StepOutput {
        let now = UnixMillis::from_ms(now_ms);
        self.allocator.set_time(now);
        let writes = self.allocator.recharge_changed(&self.cache);
        self.push(writes);
        if !self.is_synced(now) {
            return StepOutput::default();
        }
        let writes = self.allocator.sync_node_ports(&self.cache);
        self.push(writes);

        // This is the first step of a new leader.
        if !self.synced {
            self.synced = true;
            self.allocator.mark_freed();
            self.allocator.await_inherited_offers();
            self.spending.load(&self.cache, now);
            self.agent_groups.idle_since = self.recovery.load(&mut self.cache, now);
        }
        self.apply_heartbeats(now);
        self.restore_gate.update(&mut self.cache, now);

        self.allocate(now);
        let (mut effects, reconcile_at) = self.run_reconcilers(now);
        self.scale_groups(now);
        self.explain(now);
        let writes = self.recorder.flush(&self.cache, now);
        self.push(writes);
        effects.extend(self.outbox.flush());
        let wake_times = [
            reconcile_at,
            self.wake_at(),
            self.allocator.demands().next_wake(now),
            self.next_round(now),
        ];
        StepOutput {
            effects,
            wake_ms: wake_times.into_iter().flatten().min().map(UnixMillis::ms),
        }
    }

    /// Adds and removes the agents of groups. After a restore, it is not known yet what runs on them.
    fn scale_groups(&mut self, now: UnixMillis) {
        if self.restore_gate.is_closed() {
            return;
        }
        let waiting = (&self.queue, &self.preemptor);
        let Some(pass) = self
            .agent_groups
            .run_pass(&self.cache, &mut self.allocator, waiting, now)
        else {
            return;
        };
        self.push(pass.writes);
        self.record_events(pass.records, now);
        if pass.has_new_notes {
            self.explainer.invalidate();
            self.placeholder_explainer.invalidate();
        }
    }

    fn explain(&mut self, now: UnixMillis) {
        let moved = self
            .starts
            .update(&self.cache, &self.allocator, &self.queue, now);
        let [(writes, records), _] =
            [&mut self.explainer, &mut self.placeholder_explainer].map(|explainer| {
                explainer.set_suspended(self.restore_gate.obstacle());
                explainer.on_new_starts(&moved, now);
                explainer.run_pass(
                    &self.cache,
                    &self.allocator,
                    (&self.preemptor, self.agent_groups.notes(), &self.starts),
                    &self.queue,
                    now,
                )
            });
        self.push(writes);
        self.record_events(records, now);
        let explainers = [&mut self.explainer, &mut self.placeholder_explainer];
        for (owner, explanation) in explainers
            .into_iter()
            .flat_map(Explainer::take_owner_explanations)
        {
            self.allocator
                .demands_mut()
                .set_explanation(&owner, &explanation);
        }
    }

    /// Whether an allocation round may run. False while the restore gate is closed, or while
    /// bindings or offers are queued for writing. Work that arrives meanwhile joins the next round.
    fn may_place(&self) -> bool {
        let is_free = |lane| self.outbox.has_capacity(lane);
        !self.allocator.awaits_inherited_offers()
            && !self.restore_gate.is_closed()
            && is_free(WriteLane::Offer)
            && is_free(WriteLane::Bind)
    }

    /// Runs every reconciler and queues its writes. Returns the other effects, and when a
    /// reconciler next needs a step.
    fn run_reconcilers(&mut self, now: UnixMillis) -> (Vec<Effect>, Option<UnixMillis>) {
        let mut effects = Vec::new();
        let mut wake_at = None;
        let changed = self.allocator.demands_mut().take_changed();
        for (index, reconciler) in self.reconcilers.iter_mut().enumerate() {
            for owner in &changed {
                reconciler.observe_demand(owner, &self.cache);
            }
            let parts = self.allocator.parts();
            let cluster = ReconcileContext {
                cache: &self.cache,
                ledger: parts.ledger,
                shares: parts.shares,
                offers: parts.offers,
                filters: parts.filters,
                externals: parts.externals,
                demands: parts.demands,
                pending_bindings: parts.pending_bindings,
                queue: &self.queue,
                spending: &self.spending,
            };
            let result = reconciler.reconcile(cluster, now);
            for write in result.writes {
                self.agent_groups
                    .reservation_writes
                    .on_sent(&write.object, &self.cache);
                let token = WriteTag::Reconciler(index, write.object);
                self.outbox
                    .push(QueuedWrite::background(token, write.operations));
            }
            for write in self.allocator.rescind_all(result.rescinded) {
                self.outbox.push(write);
            }
            for record in result.records {
                self.recorder.record(record, now);
            }
            effects.extend(result.effects);
            wake_at = [wake_at, result.wake_at].into_iter().flatten().min();
        }
        (effects, wake_at)
    }

    /// Returns the earliest time at which the hot path, the explainer or the event recorder needs a
    /// step.
    fn wake_at(&self) -> Option<UnixMillis> {
        // Groups are not scaled while the gate is closed, so their expired timer would make the core spin.
        let groups_at = if self.restore_gate.is_closed() {
            None
        } else {
            self.agent_groups.next_wake()
        };
        let times = [
            self.queue.next_wake(),
            self.spending.next_wake(),
            self.allocator.next_wake(),
            self.explainer.next_wake(&self.queue),
            self.placeholder_explainer.next_wake(&self.queue),
            self.starts.next_wake(&self.queue),
            self.recorder.next_wake(),
            RecoveryTracker::next_wake(&self.cache),
            self.restore_gate.until(),
            groups_at,
        ];
        times.into_iter().flatten().min()
    }

    /// Returns the time of the next timer-driven allocation round. Returns `None` while rounds are
    /// blocked, because an expired timer would make the core spin. The pending write's response
    /// wakes the core instead.
    fn next_round(&self, now: UnixMillis) -> Option<UnixMillis> {
        if !self.may_place() {
            return None;
        }
        let has_leftover =
            self.allocator.has_freed_capacity() || !self.queue.unchecked_choosers.is_empty();
        let leftover = has_leftover.then_some(now + FREED_CAPACITY_DELAY);
        [leftover, self.preemptor.next_wake()]
            .into_iter()
            .flatten()
            .min()
    }
}

#[cfg(test)]
mod tests;
