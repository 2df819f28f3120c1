//! `PendingBindings`: tasks of built-in frameworks whose binding is decided but not yet observed,
//! like kube-scheduler's assumed pods. No Offer object is created for them.
//!
//! A task is charged from the moment of the decision. The charge passes to the task object once the
//! watch shows the task as bound to its agent. The write's response and the watch event may arrive
//! in either order.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::RunTerms;
use stoa_manifests::resources::Resources;

use super::accounts::Accounts;
use crate::effect::{QueuedWrite, WriteLane, WriteOutcome, WriteTag};
use crate::ledger::{ChargeOwner, ChargeTarget};
use crate::model::{CachedChoice, CachedTask, ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::ObjectCache;
use crate::soft_holds::{ExpectedRun, StartEstimate};
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, TrackedOffer};
use crate::write_operation::{BindingBody, WriteOperation};

/// How often a binding is sent again after a conflict, before its capacity goes to other tasks.
const RESENDS_MAX: u32 = 3;

const HTTP_CONFLICT: u16 = 409;

/// How long a binding that keeps conflicting waits for the watch to show the task's new version.
/// The server rejects a stale version without a Raft commit, so it can answer faster than the
/// watch. Without the wait, all resends could be spent on that version.
const CONFLICT_WAIT: Span = Span::from_secs(1);

/// A binding that the watch has not confirmed yet.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingBinding {
    /// The agent, and the framework and pool that are charged.
    pub target: ChargeTarget,
    /// The charged resources, with concrete port numbers.
    pub amount: Resources,
    /// For a waiting launch: the reserved part of `amount`, which its accept has decided.
    reserved: ReservedParts,
    /// When the task was placed.
    placed_at: UnixMillis,
    /// The run's time limits, backfill deadline and price, if it has any.
    terms: Option<Box<RunTerms>>,
    /// The offers that must be gone before it is sent.
    displaced: Vec<ObjectKey>,
    /// The task's uid.
    uid: String,
    /// The attempt that is being bound.
    attempt: u32,
    /// The id of the shape that was placed.
    shape_id: u64,
    /// The choice of the task's external scheduler that it follows, if any.
    choice: Option<Arc<CachedChoice>>,
    /// An executor does not count against `maxRunning`.
    is_executor: bool,
    /// Whether a Pod address is charged too.
    has_address: bool,
    /// How often the binding was sent again after a conflict.
    resends: u32,
    /// The task's resourceVersion that the last write named.
    sent_version: u64,
    /// The task's resourceVersion after the binding, once the server has responded.
    version: Option<u64>,
}

impl PendingBinding {
    pub(super) fn new(task: &CachedTask, mut target: ChargeTarget, amount: Resources) -> Self {
        let mut reserved = ReservedParts::new();
        if task.waiting_launch.is_some() {
            reserved.clone_from(&task.reserved);
            target.source = None;
        }
        Self {
            reserved,
            target,
            amount,
            uid: task.meta.uid.clone(),
            placed_at: UnixMillis::EPOCH,
            terms: None,
            displaced: Vec::new(),
            attempt: task.attempt,
            shape_id: task.shape.id,
            choice: task.choice.clone(),
            is_executor: task.is_executor(),
            has_address: task.has_address(),
            resends: 0,
            sent_version: task.meta.version,
            version: None,
        }
    }

    /// Returns the run that the binding of this task starts.
    pub(super) fn expected_run(
        &self,
        cache: &ObjectCache,
        task: &ObjectKey,
        now: UnixMillis,
    ) -> Option<ExpectedRun<'_>> {
        let task = cache.queued_task(task)?;
        let charge = (&self.target, &self.amount);
        let mut run = ExpectedRun::of_binding(cache, task, charge, self.placed_at, now);
        let until = self
            .terms
            .as_ref()
            .and_then(|terms| terms.backfill_until.as_ref());
        // An evictable task may backfill capacity that is held for a unit whose start is unknown.
        // Its deadline is then the time of its placement. It can be evicted whenever the unit needs
        // the capacity, so plans treat the run as ending now.
        if until.is_some_and(|at| at.0.as_millisecond().unsigned_abs() <= self.placed_at.ms()) {
            run.end = StartEstimate::At(now);
        } else if let Some(at) = self.evictable_at(cache, &task.key) {
            run.end = StartEstimate::At(at.max(now));
        }
        Some(run)
    }

    /// Returns when the run ends unless it is evicted, if that is known.
    pub(super) fn declared_end(&self, cache: &ObjectCache, task: &ObjectKey) -> Option<UnixMillis> {
        let task = cache.queued_task(task)?;
        let charge = (&self.target, &self.amount);
        let run = ExpectedRun::of_binding(cache, task, charge, self.placed_at, self.placed_at);
        run.end.known_at()
    }

    /// Returns from when a job that runs again has to leave held capacity, if it cannot finish by then.
    pub(super) fn evictable_at(&self, cache: &ObjectCache, task: &ObjectKey) -> Option<UnixMillis> {
        let until = UnixMillis::from_timestamp(self.terms.as_ref()?.backfill_until.as_ref()?.0);
        let is_too_long = self.declared_end(cache, task).is_none_or(|end| end > until);
        (cache.queued_task(task)?.is_requeued_job() && is_too_long).then_some(until)
    }

    /// Whether the cached task shows that the binding took effect, or never will.
    fn is_resolved(&self, task: Option<&CachedTask>) -> bool {
        task.is_none_or(|task| {
            task.meta.uid != self.uid
                || task.attempt > self.attempt
                || task.agent.is_some()
                || self.version.is_some_and(|bound| task.meta.version >= bound)
        })
    }
}

/// The pending bindings, by task.
#[derive(Clone, Debug, Default)]
pub struct PendingBindings {
    entries: BTreeMap<ObjectKey, PendingBinding>,
    /// The tasks of each write that has conflicted, and when to send it again at the latest.
    conflicts: Vec<(Vec<ObjectKey>, UnixMillis)>,
    /// The tasks of each write that waits for offers to be rescinded.
    deferred: Vec<Vec<ObjectKey>>,
}

impl PendingBindings {
    /// Records a pending binding and charges it.
    pub(super) fn assume(
        &mut self,
        accounts: &mut Accounts,
        task: &CachedTask,
        target: ChargeTarget,
        amount: Resources,
        displaced: Vec<ObjectKey>,
        now: UnixMillis,
    ) {
        let binding = PendingBinding {
            displaced,
            placed_at: now,
            ..PendingBinding::new(task, target, amount)
        };
        let target = &binding.target;
        accounts.count_running(task, target.pool.as_ref(), true);
        let owner = ChargeOwner::Task(task.meta.uid.clone());
        accounts.charge(target, &binding.reserved, &owner, &binding.amount);
        accounts.ledger.add_task(&target.agent, task);
        if task.has_address() {
            accounts.ledger.charge_address(&target.agent);
        }
        self.entries.insert(task.key.clone(), binding);
    }

    /// Removes a pending binding and releases its charge.
    pub(super) fn forget(
        &mut self,
        accounts: &mut Accounts,
        task: &ObjectKey,
    ) -> Option<PendingBinding> {
        let binding = self.entries.remove(task)?;
        if let Some(pool) = binding
            .target
            .pool
            .as_ref()
            .filter(|_| !binding.is_executor)
        {
            accounts.shares.count_task(pool, false);
        }
        let owner = ChargeOwner::Task(binding.uid.clone());
        accounts.release(&binding.target, &binding.reserved, &owner, &binding.amount);
        accounts
            .ledger
            .remove_task(&binding.target.agent, &binding.uid);
        if binding.has_address {
            accounts.ledger.release_address(&binding.target.agent);
        }
        Some(binding)
    }

    /// Removes the pending binding if the cached task shows that it took effect or never will. From
    /// then on, the task itself is charged. If the task is pending again because its run started
    /// and ended unobserved, requeues it.
    pub(super) fn resolve(
        &mut self,
        accounts: &mut Accounts,
        key: &ObjectKey,
        task: Option<&CachedTask>,
    ) {
        let is_resolved = self
            .get(key)
            .is_some_and(|binding| binding.is_resolved(task));
        if is_resolved {
            self.forget(accounts, key);
            if task.is_some_and(CachedTask::is_pending) {
                accounts.requeue(key.clone());
            }
        }
    }

    /// Returns the write that binds these tasks, which have pending bindings, in one transaction.
    pub(super) fn binding_write(&self, tasks: &[Arc<CachedTask>]) -> QueuedWrite {
        let operations = tasks.iter().filter_map(|task| {
            let PendingBinding {
                target,
                amount,
                terms,
                ..
            } = self.get(&task.key)?;
            let body = BindingBody {
                agent: target.agent.clone(),
                pool: target.pool.clone(),
                reservation: target.source.as_ref().map(ToString::to_string),
                revocable: amount.has_revocable(),
                ports: (!amount.ports().is_empty()).then(|| amount.ports().to_string()),
                terms: terms.clone(),
                resource_version: task.meta.version.to_string(),
            };
            Some(WriteOperation::bind(&task.key, body))
        });
        QueuedWrite {
            tag: WriteTag::Bind(tasks.iter().map(|task| task.key.clone()).collect()),
            lane: WriteLane::Bind,
            operations: operations.collect(),
        }
    }

    /// Handles the result of binding tasks.
    pub(super) fn on_bind_result(
        &mut self,
        accounts: &mut Accounts,
        cache: &ObjectCache,
        keys: &[ObjectKey],
        result: &WriteOutcome,
        now: UnixMillis,
    ) {
        match result {
            // If the response lacks a task's object, its binding stays until the watch resolves it.
            Ok(objects) => {
                for (key, object) in keys.iter().zip(objects) {
                    self.confirm(key, object.version().unwrap_or(0));
                    // The watch event may have arrived before the response.
                    self.resolve(accounts, key, cache.tasks.get(key).map(|task| &**task));
                }
            }
            Err(rejection) => {
                tracing::debug!(tasks = ?keys, message = rejection.message, "binding rejected");
                match rejection.code {
                    // A task changed after it was placed. It probably still fits, so it keeps its capacity.
                    HTTP_CONFLICT => self.record_conflict(keys, now),
                    _ => self.abandon(accounts, keys),
                }
            }
        }
    }

    /// Returns the conflicted and deferred writes that are due, and gives up those that cannot be repeated.
    pub(super) fn resend_due(
        &mut self,
        accounts: &mut Accounts,
        cache: &ObjectCache,
        offers: &OfferIndex,
        now: UnixMillis,
    ) -> Vec<QueuedWrite> {
        let Self {
            entries,
            conflicts,
            deferred,
        } = self;

        // A conflicted write is due when the cache has a new version of one of its tasks, or its
        // wait is over.
        let has_changed = |key: &ObjectKey| {
            let known = entries.get(key).zip(cache.tasks.get(key));
            known.is_none_or(|(binding, task)| binding.sent_version != task.meta.version)
        };
        let due = conflicts.extract_if(.., |(keys, due_at)| {
            *due_at <= now || keys.iter().any(has_changed)
        });

        // A deferred write is due when none of the offers in its way can be accepted any more.
        let is_open = |key: &ObjectKey| offers.get(key).is_some_and(TrackedOffer::may_be_accepted);
        let freed = deferred.extract_if(.., |keys| !displaced_by(entries, &*keys).any(is_open));

        let mut writes = Vec::new();
        for keys in Vec::from_iter(due.map(|(keys, _)| keys).chain(freed)) {
            match self.resend(accounts, cache, &keys) {
                Some(write) => writes.push(write),
                None => self.abandon(accounts, &keys),
            }
        }
        writes
    }

    /// Gives up the bindings that would have displaced an offer, because it was accepted after all.
    pub(super) fn abandon_displacing(&mut self, accounts: &mut Accounts, offer: &ObjectKey) {
        let Self {
            entries, deferred, ..
        } = self;
        let lost = deferred.extract_if(.., |keys| {
            displaced_by(entries, &*keys).any(|displaced| displaced == offer)
        });
        let keys: Vec<ObjectKey> = lost.flatten().collect();
        self.abandon(accounts, &keys);
    }

    /// Releases the capacity of rejected bindings, and requeues their tasks.
    fn abandon(&mut self, accounts: &mut Accounts, keys: &[ObjectKey]) {
        for key in keys {
            if self.forget(accounts, key).is_some() {
                accounts.requeue(key.clone());
            }
        }
    }

    /// Returns the write for a binding that has conflicted or was deferred, if its tasks still
    /// request the same and its agents are open. Either case counts against [`RESENDS_MAX`]. The
    /// usual conflict is with a write of `status.waiting`. Giving up the capacity for that would
    /// let a later task start first.
    fn resend(
        &mut self,
        accounts: &Accounts,
        cache: &ObjectCache,
        keys: &[ObjectKey],
    ) -> Option<QueuedWrite> {
        let unchanged = keys.iter().map(|key| {
            let pending = self.entries.get_mut(key)?;
            let task = cache.tasks.get(key)?;
            pending.resends += 1;
            pending.sent_version = task.meta.version;
            let is_valid = task.is_pending()
                && task.shape.id == pending.shape_id
                && task.choice == pending.choice
                && accounts.ledger.account(&pending.target.agent).is_open();
            (is_valid && pending.resends <= RESENDS_MAX).then(|| Arc::clone(task))
        });
        let tasks: Vec<Arc<CachedTask>> = unchanged.collect::<Option<_>>()?;
        Some(self.binding_write(&tasks))
    }

    /// Records the resourceVersion at which the server bound the task.
    fn confirm(&mut self, key: &ObjectKey, version: u64) {
        if let Some(binding) = self.entries.get_mut(key) {
            binding.version = Some(version);
        }
    }

    /// Returns the task's pending binding.
    #[must_use]
    pub fn get(&self, task: &ObjectKey) -> Option<&PendingBinding> {
        self.entries.get(task)
    }

    /// Returns all pending bindings, by task.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &PendingBinding)> {
        self.entries.iter()
    }

    /// Returns the tasks that are being bound.
    pub(super) fn tasks<'a>(
        &'a self,
        cache: &'a ObjectCache,
    ) -> impl Iterator<Item = &'a CachedTask> {
        let keys = self.entries.keys();
        keys.filter_map(|key| Some(&**cache.tasks.get(key)?))
    }

    /// Sets the terms of the task's pending binding.
    pub(super) fn set_terms(&mut self, task: &ObjectKey, terms: RunTerms) {
        if terms != RunTerms::default()
            && let Some(binding) = self.entries.get_mut(task)
        {
            binding.terms = Some(Box::new(terms));
        }
    }

    /// Returns the pending bindings to an agent.
    pub(crate) fn on_agent(&self, agent: &str) -> impl Iterator<Item = &PendingBinding> {
        let all = self.entries.values();
        all.filter(move |binding| *binding.target.agent == *agent)
    }

    /// Returns the tasks that are being bound to the agent.
    pub(crate) fn tasks_on(&self, agent: &str) -> impl Iterator<Item = &ObjectKey> {
        let own = self
            .entries
            .iter()
            .filter(move |(_, binding)| *binding.target.agent == *agent);
        own.map(|(task, _)| task)
    }

    /// Returns the agent of each pending binding.
    pub(crate) fn agents(&self) -> impl Iterator<Item = &ObjectName> {
        self.entries.values().map(|binding| &binding.target.agent)
    }

    /// Keeps the capacity of a write that has conflicted, until [`Self::resend_due`] decides.
    fn record_conflict(&mut self, keys: &[ObjectKey], now: UnixMillis) {
        let first = keys.first().and_then(|key| self.get(key));

        // The first conflict is retried at once, and the last is given up at once. Those between
        // wait for the watch to show the task's new version.
        let waits = first.is_some_and(|binding| (1..RESENDS_MAX).contains(&binding.resends));
        let wait = if waits { CONFLICT_WAIT } else { Span::ZERO };
        self.conflicts.push((keys.to_vec(), now + wait));
    }

    /// Returns the offers that the bindings of these tasks displace. If there are any, their write waits.
    pub(super) fn defer_if_displacing(&mut self, tasks: &[Arc<CachedTask>]) -> Vec<ObjectKey> {
        let keys = tasks.iter().map(|task| &task.key);
        let offers: Vec<ObjectKey> = displaced_by(&self.entries, keys.clone()).cloned().collect();
        if !offers.is_empty() {
            self.deferred.push(keys.cloned().collect());
        }
        offers
    }

    /// Returns when the next write is sent again.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.conflicts.iter().map(|(_, due_at)| *due_at).min()
    }

    /// Returns the number of pending bindings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no pending bindings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

fn displaced_by<'a>(
    entries: &'a BTreeMap<ObjectKey, PendingBinding>,
    tasks: impl IntoIterator<Item = &'a ObjectKey>,
) -> impl Iterator<Item = &'a ObjectKey> {
    let bindings = tasks.into_iter().filter_map(|task| entries.get(task));
    bindings.flat_map(|binding| &binding.displaced)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::Cacheable;

    fn task(agent: Option<&str>, attempt: u32, version: u64) -> CachedTask {
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": { "name": "t", "namespace": "n", "uid": "u", "resourceVersion": version.to_string() },
            "spec": { "framework": "f", "agent": agent },
            "status": { "state": if agent.is_some() { "Staging" } else { "Pending" }, "attempt": attempt },
        });
        CachedTask::parse(
            serde_json::from_value(task).unwrap(),
            UnixMillis::from_ms(9),
        )
    }

    #[test]
    fn a_pending_binding_lasts_until_the_bound_task_is_seen() {
        let target = ChargeTarget {
            framework: ObjectKey::new("n", "f"),
            pool: None,
            agent: "a".into(),
            source: None,
        };
        let pending_binding = |version| PendingBinding {
            version,
            ..PendingBinding::new(&task(None, 1, 5), target.clone(), Resources::default())
        };
        for (seen, version, over) in [
            (Some(task(None, 1, 6)), None, false),
            (Some(task(None, 1, 6)), Some(7), false),
            (Some(task(Some("a"), 1, 7)), None, true),
            (Some(task(Some("a"), 1, 7)), Some(7), true),
            // The run started and ended before the watch showed it.
            (Some(task(None, 2, 9)), None, true),
            (Some(task(None, 1, 9)), Some(7), true),
            (None, None, true),
        ] {
            assert_eq!(
                pending_binding(version).is_resolved(seen.as_ref()),
                over,
                "{seen:?} {version:?}"
            );
        }
    }
}
