//! `Accounts`: charges tasks and offers to their agent and to their pool, and notices freed capacity.

use stoa_manifests::resources::Resources;

use crate::fairness::{Contender, Shares};
use crate::ledger::{ChargeOwner, ChargeTarget, Ledger, split_by_source};
use crate::model::{CachedTask, ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::queue::SchedulingQueue;
use crate::tracked_offers::TrackedOffer;

/// What is allocated. [`Self::charge`] and [`Self::release`] keep the ledger and the shares equal.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// Each agent's capacity, charges, reservations and free resources.
    pub(super) ledger: Ledger,
    /// The allocation of each framework and pool, and the DRF order.
    pub(super) shares: Shares,
    /// Set if limits, guarantees or pools changed since the last round, or a charge was released.
    freed: bool,
    /// The ledger stamp at the end of the last round.
    last_stamp: u64,
    /// The cluster's free resources at the end of the last round.
    last_free: Resources,
    /// Tasks that were charged for a start that did not happen.
    to_requeue: Vec<ObjectKey>,
}

impl Accounts {
    /// Returns a copy of the charges, on which no round has run.
    pub(super) fn copy(&self) -> Self {
        Self {
            ledger: self.ledger.copy(),
            shares: self.shares.clone(),
            ..Self::default()
        }
    }

    /// Charges `amount`: the `reserved` parts to their reservations, the rest to the target's source.
    pub(super) fn charge(
        &mut self,
        target: &ChargeTarget,
        reserved: &ReservedParts,
        owner: &ChargeOwner,
        amount: &Resources,
    ) {
        split_by_source(amount, (reserved, &target.source), |source, part| {
            self.ledger.charge(&target.agent, owner, source, part);
        });
        self.shares.add(target, amount);
    }

    /// Undoes [`Self::charge`].
    pub(super) fn release(
        &mut self,
        target: &ChargeTarget,
        reserved: &ReservedParts,
        owner: &ChargeOwner,
        amount: &Resources,
    ) {
        split_by_source(amount, (reserved, &target.source), |source, part| {
            self.ledger.release(&target.agent, owner, source, part);
        });
        self.shares.sub(target, amount);

        self.freed = true;
    }

    /// Replaces an offer's charge with `due`.
    pub(super) fn set_offer_charge(&mut self, offer: &mut TrackedOffer, due: &Resources) {
        if offer.charged == *due {
            return;
        }
        let before = std::mem::replace(&mut offer.charged, due.clone());
        let reserved_before =
            std::mem::replace(&mut offer.charged_reserved, offer.reserved.clone());
        let owner = ChargeOwner::Offer(offer.key.clone());

        // An offer that only grows frees nothing, although its old charge is released first.
        let freed = self.freed || !due.contains(&before);
        if !before.is_zero() {
            self.release(&offer.target, &reserved_before, &owner, &before);
        }
        if !due.is_zero() {
            self.charge(&offer.target, &offer.reserved, &owner, due);
        }
        self.freed = freed;
    }

    /// Updates the charge of a task that has changed. Returns the charge if the task had none before.
    pub(super) fn observe_task(
        &mut self,
        delta: &ObjectDelta<CachedTask>,
    ) -> Option<(ChargeTarget, Resources)> {
        let before = delta.old.as_deref().and_then(TaskCharge::of);
        let after = delta.new.as_deref().and_then(TaskCharge::of);

        let old_address = before.as_ref().and_then(TaskCharge::address_agent);
        let new_address = after.as_ref().and_then(TaskCharge::address_agent);
        if old_address != new_address {
            if let Some(agent) = old_address {
                self.ledger.release_address(agent);
            }
            if let Some(agent) = new_address {
                self.ledger.charge_address(agent);
            }
        }

        // Most changes are to the status and leave the charge alone. The ledger also indexes labels and
        // claims, for affinity rules and volume limits, so it must still learn of those.
        if let Some(old) = &before
            && let Some(new) = &after
            && old.is_same_as(new)
        {
            if old.task.labels != new.task.labels
                || old.task.shape.csi_claims().ne(new.task.shape.csi_claims())
            {
                self.ledger
                    .remove_task(&new.target.agent, &old.task.meta.uid);
                self.ledger.add_task(&new.target.agent, new.task);
            }
            return None;
        }

        if let Some(TaskCharge { task, target }) = &before {
            let amount = task.charged_resources();
            let owner = ChargeOwner::Task(task.meta.uid.clone());
            self.count_running(task, task.pool.as_ref(), false);
            self.ledger.record_task_end(&target.agent, amount);
            self.release(target, &task.reserved, &owner, amount);
            self.ledger.remove_task(&target.agent, &task.meta.uid);
        }

        let TaskCharge { task, target } = after?;
        let amount = task.charged_resources();
        let owner = ChargeOwner::Task(task.meta.uid.clone());
        self.count_running(task, task.pool.as_ref(), true);
        self.charge(&target, &task.reserved, &owner, amount);
        self.ledger.add_task(&target.agent, task);

        let is_first_charge = before.is_none_or(|old| old.task.meta.uid != task.meta.uid);
        is_first_charge.then(|| (target, amount.clone()))
    }

    /// Adds a task to the count for its pool's `maxRunning`, or subtracts it. Executors do not
    /// count.
    pub(super) fn count_running(
        &mut self,
        task: &CachedTask,
        pool: Option<&ObjectName>,
        is_add: bool,
    ) {
        if let Some(pool) = pool
            && !task.is_executor()
        {
            self.shares.count_task(pool, is_add);
        }
    }

    /// Records that a task which left the queue has not started after all.
    pub(super) fn requeue(&mut self, task: ObjectKey) {
        self.to_requeue.push(task);
    }

    /// Returns the tasks that must go back to the queue.
    pub(super) fn take_requeued(&mut self) -> Vec<ObjectKey> {
        std::mem::take(&mut self.to_requeue)
    }

    /// Makes the next round retry everything that is blocked.
    pub(super) const fn mark_freed(&mut self) {
        self.freed = true;
    }

    /// Whether capacity may have been freed since the last round.
    pub(super) fn has_freed_capacity(&self) -> bool {
        self.freed || self.has_changed_agents()
    }

    /// Whether some agent may fit more than in the last round.
    pub(super) fn has_changed_agents(&self) -> bool {
        self.last_stamp < self.ledger.stamp()
    }

    /// Whether limits and guarantees may allow more than in the last round.
    pub(super) fn has_freed_quota(&self) -> bool {
        // More free capacity on any agent may satisfy the guarantees that blocked other pools.
        self.freed
            || self.shares.has_unmet_guarantees() && !self.last_free.contains(self.ledger.free())
    }

    /// Brings the shares up to date with the cluster's size, its reservations and the waiting pools.
    pub(super) fn start_round(&mut self, cache: &ObjectCache, queue: &SchedulingQueue) {
        self.shares.set_total(self.ledger.total());
        self.shares.update_reserved(&self.ledger);
        self.shares.update_weights(|| {
            let waiting = queue.frameworks();
            let waiting = waiting.filter_map(|key| cache.queued_framework(key));
            waiting.map(|framework| &framework.pool)
        });
    }

    /// Starts to watch for freed capacity again. What the round charged and rolled back does not count.
    pub(super) fn finish_round(&mut self) {
        self.freed = false;
        self.last_stamp = self.ledger.stamp();
        self.last_free.clone_from(self.ledger.free());
    }

    /// Describes an external framework for a comparison in DRF order.
    pub(super) fn offer_contender(&self, framework: &ObjectKey, pool: &ObjectName) -> Contender {
        Contender {
            framework: framework.clone(),
            pool: pool.clone(),
            next: Shares::offer_request(self.ledger.free()),
        }
    }
}

/// A version of a task that holds resources on an agent.
struct TaskCharge<'a> {
    task: &'a CachedTask,
    target: ChargeTarget,
}

impl<'a> TaskCharge<'a> {
    fn of(task: &'a CachedTask) -> Option<Self> {
        // A task that restarts immediately keeps its charge. Otherwise it would queue behind later tasks.
        if !task.is_active() && !task.retries_now {
            return None;
        }
        let target = charge_target(task)?;
        Some(Self { task, target })
    }

    /// Returns the agent on which the task has a Pod address.
    fn address_agent(&self) -> Option<&ObjectName> {
        self.task.has_address().then_some(&self.target.agent)
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.task.meta.uid == other.task.meta.uid
            && self.target == other.target
            && self.task.charged_resources() == other.task.charged_resources()
            && self.task.reserved == other.task.reserved
    }
}

/// Returns the charge target of a task, or `None` if the task is not bound to an agent.
pub(super) fn charge_target(task: &CachedTask) -> Option<ChargeTarget> {
    Some(ChargeTarget {
        framework: task.framework.clone(),
        pool: task.pool.clone(),
        agent: task.agent.clone()?,
        source: task.reservation.clone(),
    })
}
