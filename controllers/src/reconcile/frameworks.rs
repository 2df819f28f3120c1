//! Framework termination. A Mesos framework terminates when its scheduler stays disconnected for
//! longer than its `failoverTimeout`. Any framework terminates when `status.endedAt` is set.
//!
//! | framework | action |
//! |---|---|
//! | connected through a server whose Lease expired | mark it disconnected |
//! | its scheduler released its own Lease with a reason | record that, and revive offers |
//! | that Lease expired, or its holder failed, or stopped and has no successor | mark the scheduler as lost, revive offers, and withdraw its choices |
//! | lost or released, but a scheduler without a Lease acts | delete the Lease, which ends the loss |
//! | disconnected for too long, or lost with `failoverTeardown` unless it was stopped | terminate it |
//! | terminated | kill its tasks; keep it as history until newer ones displace it, and then its tasks as rows |
//!
//! Deleting a framework deletes its tasks through their owner references; see `garbage.rs`.

mod failover;
mod history;
mod schedulers;
mod servers;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::OfferPhase;
use stoa_manifests::wire::KEEP_ROWS;

use failover::{ConnectionObservation, CredentialHold, ENDED, FailoverAction, decide};
use history::{CompletedHistory, displaced_frameworks};
use schedulers::SchedulerLeases;
use servers::ServerLeases;

use super::tasks::remove_agent_finalizer;
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::{EventRecord, WriteOutcome};
use crate::model::{CachedFramework, CachedOffer, CachedTask, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta, object_ref};
use crate::time::{KeyedTimers, UnixMillis};
use crate::txn;

/// If a timer fires more than this long after it was due, the leader's process or host is assumed
/// to have been suspended.
const SUSPEND_THRESHOLD: Span = Span::from_secs(2);

/// Terminates frameworks and cleans up their tasks.
#[derive(Debug, Default)]
pub(super) struct FrameworkReconciler {
    frameworks: WorkQueue<ObjectKey>,
    timers: KeyedTimers<ObjectKey>,
    servers: ServerLeases,
    schedulers: SchedulerLeases,
    credential_hold: CredentialHold,
    /// When each framework's current connection state was first observed.
    observations: BTreeMap<ObjectKey, ConnectionObservation>,
    /// Tasks to kill or delete.
    tasks: WorkQueue<ObjectKey>,
    history: CompletedHistory,
    /// Terminated or deleted frameworks whose tasks still have to be looked up and cleaned up.
    ended: BTreeSet<ObjectKey>,
    /// Frameworks with a lost scheduler whose choices still have to be looked up and withdrawn.
    lost: BTreeSet<ObjectKey>,
    /// Terminated frameworks that exceed the history limit and must be deleted.
    displaced: BTreeSet<ObjectKey>,
    records: Vec<EventRecord>,
}

impl Reconciler for FrameworkReconciler {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no other kind affects framework termination"
    )]
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        match change {
            CacheChange::Framework(delta) => self.observe_framework(delta, cache, now),
            CacheChange::Task(delta) => {
                self.observe_choice(delta, cache, now);
                self.observe_task(delta, cache);
            }
            CacheChange::Lease(delta) => {
                self.servers.observe(delta, now);
                if let Some(framework) = self.schedulers.observe(delta, now) {
                    self.frameworks.mark(framework);
                }
            }
            CacheChange::Offer(delta) => self.observe_offer(delta, cache, now),
            CacheChange::RecoveryState(delta) => {
                let spec = delta.new.as_ref().map(|state| &state.object.spec);
                if spec.is_some_and(|spec| spec.hold_credentials_before.is_some()) {
                    self.credential_hold = CredentialHold::Active;
                } else if self.credential_hold == CredentialHold::Active {
                    self.credential_hold = CredentialHold::EndedAt(now);
                    self.observe_recovery(cache);
                }
            }
            _ => {}
        }
    }

    fn observe_recovery(&mut self, cache: &ObjectCache) {
        let all = cache.frameworks.iter();
        for framework in
            all.filter(|framework| framework.is_mesos || framework.has_dead_scheduler())
        {
            self.frameworks.mark(framework.key.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        self.sweep_terminated(cache);
        self.sweep_lost(cache);
        let due_at = self.timers.next_wake().unwrap_or(now);
        if now.saturating_since(due_at) > SUSPEND_THRESHOLD {
            // The leader missed events while suspended, so restart the timeouts as a new leader
            // would.
            for seen in self.observations.values_mut() {
                seen.at = now;
            }
        }
        while let Some(key) = self.timers.pop_due(now) {
            self.frameworks.mark(key);
        }
        let mut result = ReconcileResult {
            records: std::mem::take(&mut self.records),
            ..ReconcileResult::default()
        };
        for key in self.frameworks.take_due(now) {
            let _span = enter_span("frameworks", &key);
            if let Some(write) = self.reconcile_framework(cache, &key, now) {
                result.writes.push(write);
                self.frameworks.hold(key);
            }
        }
        for key in self.tasks.take_due(now) {
            let _span = enter_span("framework-tasks", &key);
            let Some(task) = cache.tasks.get(&key) else {
                continue;
            };
            if let Some(operations) = self.cleanup_task(cache, task) {
                let object = object_ref(&**task);
                result.writes.push(ReconcileWrite { object, operations });
                self.tasks.hold(key);
            }
        }
        let times = [
            self.timers.next_wake(),
            self.frameworks.next_wake(),
            self.tasks.next_wake(),
        ];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        let is_task = about.resource_type.kind == "Task";
        // An object that is already deleted needs no retry. But a displaced framework's write also names
        // its tasks, and one of those may be what is missing.
        let names_others = !is_task && self.displaced.contains(&about.key);
        let succeeded = outcome
            .as_ref()
            .err()
            .is_none_or(|rejection| rejection.code == 404 && !names_others);
        let work_queue = if is_task {
            &mut self.tasks
        } else {
            &mut self.frameworks
        };
        work_queue.write_completed(&about.key, succeeded, now);
    }
}

impl FrameworkReconciler {
    fn observe_framework(
        &mut self,
        delta: &ObjectDelta<CachedFramework>,
        cache: &ObjectCache,
        now: UnixMillis,
    ) {
        let key = &delta.latest().key;
        let Some(new) = &delta.new else {
            self.timers.cancel(key);
            self.observations.remove(key);
            self.displaced.remove(key);
            self.ended.insert(key.clone());
            return;
        };
        let old = delta.old.as_ref();
        if old.is_some_and(|old| old.meta.uid != new.meta.uid) {
            self.displaced.remove(key);
        }
        if old.is_none_or(|old| {
            old.status.connection != new.status.connection
                || old.status.scheduler_lost_at != new.status.scheduler_lost_at
        }) {
            self.observations
                .insert(key.clone(), ConnectionObservation { at: now });
        }
        let switches =
            |framework: &CachedFramework| (framework.demand.suppressed, framework.demand.revived);
        if old.is_some_and(|old| old.has_no_scheduler() && switches(old) != switches(new)) {
            self.schedulers.observe_activity(new, new.meta.version, now);
        }
        let has_lease = new.has_no_scheduler() || self.schedulers.of(new).is_some();
        if new.is_mesos || new.has_ended() || has_lease {
            self.frameworks.mark(key.clone());
        }
        if new.has_ended() && old.is_none_or(|old| !old.has_ended()) {
            self.ended.insert(key.clone());
        }
        if new.has_dead_scheduler() && old.is_none_or(|old| !old.has_dead_scheduler()) {
            self.lost.insert(key.clone());
        }
        let acknowledged = new.status.acknowledged_revision.unwrap_or_default();
        let settled = self.history.take_acknowledged(key, acknowledged);
        for task in settled.iter().filter_map(|key| cache.tasks.get(key)) {
            self.mark_task(cache, task);
        }
        // Skip the initial list: a previous leader already recorded those Events.
        if cache.is_complete() && old.is_some_and(|old| ended_event(old).is_none()) {
            self.records.extend(ended_event(new));
        }
    }

    /// Takes an accept or a decline as a sign that the framework has a scheduler.
    fn observe_offer(
        &mut self,
        delta: &ObjectDelta<CachedOffer>,
        cache: &ObjectCache,
        now: UnixMillis,
    ) {
        let offer = delta.latest();
        let key = offer.accepted_by.as_ref().unwrap_or(&offer.framework);
        if offer.phase != OfferPhase::Open
            && delta.new.is_some()
            && let Some(framework) = cache.frameworks.get(key)
            && self
                .schedulers
                .observe_activity(framework, offer.meta.version, now)
        {
            self.frameworks.mark(key.clone());
        }
    }

    /// Takes a new choice as a sign that the framework has a scheduler.
    fn observe_choice(
        &mut self,
        delta: &ObjectDelta<CachedTask>,
        cache: &ObjectCache,
        now: UnixMillis,
    ) {
        if let Some((old, new)) = delta.old.as_ref().zip(delta.new.as_ref())
            && new.choice.is_some()
            && new.choice != old.choice
            && let Some(framework) = cache.frameworks.get(&new.framework)
            && self
                .schedulers
                .observe_activity(framework, new.meta.version, now)
        {
            self.frameworks.mark(new.framework.clone());
        }
    }

    /// Marks the tasks whose agents a lost scheduler has chosen. They would go on holding and preempting.
    fn sweep_lost(&mut self, cache: &ObjectCache) {
        let lost = std::mem::take(&mut self.lost);
        if lost.is_empty() {
            return;
        }
        for task in cache.tasks.iter() {
            if task.choice.is_some() && lost.contains(&task.framework) {
                self.tasks.mark(task.key.clone());
            }
        }
    }

    fn observe_task(&mut self, delta: &ObjectDelta<CachedTask>, cache: &ObjectCache) {
        let old = delta.old.as_ref();
        let new = delta.new.as_ref();
        if let Some(old) = old {
            self.history.remove(old);
            // The task was deleted, or replaced by another task with the same name.
            if new.is_none_or(|new| new.meta.uid != old.meta.uid) {
                self.history.on_deleted(&old.key);
            }
        }
        if let Some(task) = new {
            self.mark_task(cache, task);
        }
    }

    /// Marks the task for cleanup if it must be killed or deleted. If adding it to the history of
    /// terminated tasks displaces an older task, marks that one too.
    fn mark_task(&mut self, cache: &ObjectCache, task: &CachedTask) {
        let is_over = framework_has_ended(cache, task);
        if let Some(oldest) = self
            .history
            .insert(task, is_over || is_acknowledged(cache, task))
        {
            self.tasks.mark(oldest);
        }
        let runs = is_over && !task.killed && !task.state.is_terminal();
        if runs || is_orphaned(cache, task) || needs_trim(cache, task) {
            self.tasks.mark(task.key.clone());
        }
    }

    /// Marks the tasks of newly terminated frameworks for cleanup. Also marks the older frameworks
    /// that now exceed the history limit, so that they are deleted.
    fn sweep_terminated(&mut self, cache: &ObjectCache) {
        let ended = std::mem::take(&mut self.ended);
        if ended.is_empty() {
            return;
        }
        let left = cache.tasks.iter();
        let left = left.filter(|task| ended.contains(&task.framework));
        left.for_each(|task| self.mark_task(cache, task));
        let namespaces: BTreeSet<&ObjectName> = ended.iter().map(|key| &key.namespace).collect();
        for namespace in namespaces {
            for key in displaced_frameworks(cache, namespace) {
                if self.displaced.insert(key.clone()) {
                    self.frameworks.mark(key);
                }
            }
        }
    }

    fn reconcile_framework(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now: UnixMillis,
    ) -> Option<ReconcileWrite> {
        let framework = cache.frameworks.get(key).filter(|f| !f.meta.deleting)?;
        if self.displaced.contains(key) {
            let object = object_ref(&**framework);
            let mut operations = self.replace_tasks_by_rows(cache, key);
            operations.push(txn::delete("frameworks", key, &framework.meta.uid, None));
            return Some(ReconcileWrite { object, operations });
        }
        let decision = decide(
            framework,
            &self.servers,
            self.schedulers.of(framework),
            &cache.recovery,
            cache.agent_contact,
            *self.observations.get(key)?,
            now,
        );
        let decision = failover::await_credentials(decision, self.credential_hold, now);
        let at = match decision {
            FailoverAction::Wait(at) => at,
            FailoverAction::Disconnect
            | FailoverAction::RecordRelease(_)
            | FailoverAction::MarkLost
            | FailoverAction::ClearLost
            | FailoverAction::DeleteLease
            | FailoverAction::Terminate
            | FailoverAction::RecordTeardown => None,
        };
        self.timers.set(key, at);
        failover::action_write(cache, framework, decision, now)
    }

    /// Returns the deletions of the terminated tasks that are within the framework's own limit.
    fn replace_tasks_by_rows(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
    ) -> Vec<TransactionOperation> {
        let mut operations = Vec::new();
        for task in self
            .history
            .kept(framework)
            .filter_map(|key| cache.tasks.get(key))
        {
            let mut delete = txn::delete("tasks", &task.key, &task.meta.uid, None);
            delete.body[KEEP_ROWS] = true.into();
            operations.extend([remove_agent_finalizer(task), delete]);
        }
        operations
    }

    /// Returns the operations that kill, trim or delete a task of a terminated framework, or that
    /// withdraw the choice of a lost scheduler.
    fn cleanup_task(
        &self,
        cache: &ObjectCache,
        task: &CachedTask,
    ) -> Option<Vec<TransactionOperation>> {
        if task.meta.deleting {
            return None;
        }
        if self.history.is_displaced(&task.key) || is_orphaned(cache, task) {
            // No agent has to stop a terminated task, so one write removes it.
            let release = task
                .state
                .is_terminal()
                .then(|| remove_agent_finalizer(task));
            let delete = txn::delete("tasks", &task.key, &task.meta.uid, None);
            return Some(release.into_iter().chain([delete]).collect());
        }
        if needs_trim(cache, task) {
            let status = json!({ "updates": null });
            return Some(ReconcileWrite::status_if_unchanged(task, &status).operations);
        }
        let framework = cache.frameworks.get(&task.framework);
        if task.choice.is_some()
            && framework
                .is_some_and(|framework| framework.has_dead_scheduler() && !framework.has_ended())
        {
            let status = json!({ "choice": null });
            return Some(ReconcileWrite::status_if_unchanged(task, &status).operations);
        }
        // Its workload would only create the next Pod or pilot, again and again.
        if (task.pod.is_some() || task.is_pilot) && task.is_pending() {
            return None;
        }
        let runs = framework_has_ended(cache, task) && !task.killed && !task.state.is_terminal();
        let body = json!({ "metadata": { "uid": task.meta.uid }, "spec": { "killed": true } });
        runs.then(|| vec![txn::patch("tasks", &task.key, body)])
    }
}

/// Whether the task's framework has terminated.
pub(super) fn framework_has_ended(cache: &ObjectCache, task: &CachedTask) -> bool {
    let framework = cache.frameworks.get(&task.framework);
    framework.is_some_and(|framework| framework.has_ended())
}

/// Whether the framework has recorded that it has acknowledged all of the task's status updates.
pub(super) fn is_acknowledged(cache: &ObjectCache, task: &CachedTask) -> bool {
    let framework = cache.frameworks.get(&task.framework);
    let revision = framework.and_then(|framework| framework.status.acknowledged_revision);
    revision.is_some_and(|revision| task.meta.version <= revision)
}

/// Whether the task has updates that nobody is left to acknowledge or remove.
fn needs_trim(cache: &ObjectCache, task: &CachedTask) -> bool {
    task.mesos.is_some_and(|acks| !acks.all_acked)
        && task.state.is_terminal()
        && framework_has_ended(cache, task)
}

/// Whether the task was launched just after its Mesos framework was deleted. Such a task has no
/// owner reference, so garbage collection does not delete it.
fn is_orphaned(cache: &ObjectCache, task: &CachedTask) -> bool {
    let is_free = task.mesos.is_some() && task.meta.owners.is_empty();
    is_free && cache.frameworks.get(&task.framework).is_none()
}

/// Returns the Event that says why a framework terminated, or `None` if the framework has no
/// `Ended` condition.
fn ended_event(framework: &CachedFramework) -> Option<EventRecord> {
    let mut conditions = framework.status.conditions.iter();
    let ended = conditions.find(|condition| condition.kind == ENDED)?;
    Some(EventRecord {
        kind: "Framework",
        namespace: framework.key.namespace.to_string(),
        name: framework.key.name.to_string(),
        uid: framework.meta.uid.clone(),
        framework: None,
        warning: false,
        reason: ENDED,
        message: format!(
            "{}; its tasks are stopped",
            ended.message.as_deref().unwrap_or("it has ended")
        ),
    })
}

#[cfg(test)]
mod tests;
