//! `AllocationRound`: allocation by progressive filling. The framework with the smallest weighted
//! share gets one unit (a task, a gang or a slice of an agent). This repeats until nothing more can
//! be allocated.
//!
//! The cost of a round depends on what it allocates, not on the cluster size. A framework or task
//! class for which nothing was found is skipped until capacity is freed. It is then checked only
//! against the agents that freed capacity.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use manifests::kinds::Scheduler;

use super::Allocator;
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeTarget, ResourceSource};
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::preempt::ReadyNomination;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit};

/// Maximum number of tasks placed per round. It is enough to fill a transaction, but small enough
/// that the first task's binding does not wait long for the round to finish.
const TASKS_MAX: usize = 512;

/// Maximum pending bindings. Beyond this the Raft log is the bottleneck, and rounds place no tasks.
const PENDING_BINDINGS_MAX: usize = 4_096;

/// The state and results of one allocation round.
pub(super) struct AllocationRound<'a> {
    pub(super) cache: &'a ObjectCache,
    pub(super) queue: &'a mut SchedulingQueue,
    pub(super) allocator: &'a mut Allocator,
    pub(super) now_ms: u64,
    /// Number of tasks that may still be placed.
    budget: usize,
    /// All offers of the round, in creation order.
    pub(super) created_offers: Vec<ObjectKey>,
    /// The writes that bind the tasks of built-in frameworks to agents.
    pub(super) writes: Vec<QueuedWrite>,
    /// For each (external framework, pool) pair, the agent whose resources were last added to an
    /// offer. Earlier agents can be skipped, because free capacity only shrinks within a round.
    pub(super) last_granted: HashMap<(ObjectKey, ObjectName), ObjectName>,
    /// The (external framework, pool) pairs whose next placeholder did not fit in this round.
    pub(super) unplaced: BTreeSet<(ObjectKey, ObjectName)>,
    /// The offers that were made for placeholders whose size is a guess.
    pub(super) guessed: Vec<(ObjectKey, OfferRecipient)>,
    /// Whether any external framework takes part in the round.
    pub(super) has_externals: bool,
    /// Cache of `Ledger::freed_since` by stamp. `None` if the journal overflowed.
    pub(super) freed_by_stamp: BTreeMap<u64, Option<BTreeSet<ObjectName>>>,
}

/// An external framework that wants offers for one of its pools.
#[derive(Clone, Debug)]
pub(super) struct OfferRecipient {
    pub(super) framework: Arc<CachedFramework>,
    pub(super) pool: ObjectName,
}

impl OfferRecipient {
    /// Returns the charge target for resources from this agent and source.
    pub(super) fn charge_target(&self, agent: &ObjectName, source: ResourceSource) -> ChargeTarget {
        ChargeTarget {
            framework: self.framework.key.clone(),
            pool: Some(self.pool.clone()),
            agent: agent.clone(),
            source,
        }
    }

    /// Returns the framework's key and the pool.
    pub(super) fn client_key(&self) -> (ObjectKey, ObjectName) {
        (self.framework.key.clone(), self.pool.clone())
    }
}

impl Allocator {
    /// Runs one round. Returns the writes that bind tasks and create offers.
    pub fn run_round(
        &mut self,
        cache: &ObjectCache,
        queue: &mut SchedulingQueue,
        ready: &[ReadyNomination],
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        self.shares.set_total(self.ledger.total());
        self.shares.update_reserved(&self.ledger);
        self.shares.update_weights(|| {
            let waiting = queue.frameworks();
            let waiting = waiting.filter_map(|key| cache.queued_framework(key));
            waiting.map(|framework| &framework.pool)
        });
        queue.set_total(self.ledger.total());
        self.guarantee_holds
            .update(cache, &self.shares, &mut self.ledger, now_ms);
        // A starved task also holds a part of its pool's limit, which no agent's journal reflects.
        self.freed |= self
            .starvation
            .update(cache, &self.shares, queue, &mut self.ledger, now_ms);
        // So does a nomination.
        self.freed |= self.shares.take_released_nomination();
        // More free capacity on any agent may satisfy the guarantees that blocked other pools.
        if self.freed
            || self.shares.has_unmet_guarantees() && !self.free.contains(self.ledger.free())
        {
            queue.unblock(false);
            self.external_state.retry_withheld();
        }
        if self.last_stamp < self.ledger.stamp() {
            queue.unblock(true);
        }
        self.dirty = false;
        let is_contested =
            queue.frameworks().nth(1).is_some() || !cache.placeholders.frameworks.is_empty();
        let budget =
            TASKS_MAX.min(PENDING_BINDINGS_MAX.saturating_sub(self.pending_bindings.len()));
        let mut round = AllocationRound {
            cache,
            queue,
            allocator: self,
            now_ms,
            budget,
            created_offers: Vec::new(),
            writes: Vec::new(),
            last_granted: HashMap::default(),
            unplaced: BTreeSet::new(),
            guessed: Vec::new(),
            has_externals: false,
            freed_by_stamp: BTreeMap::new(),
        };
        for nomination in ready {
            round.place_nominated(nomination);
        }
        round.fill();
        round.complete_guessed_offers();
        round.back_off_if_no_offers();
        let AllocationRound {
            created_offers,
            mut writes,
            ..
        } = round;
        // Charges that were tried and rolled back during the round free no capacity.
        self.freed = false;
        self.last_stamp = self.ledger.stamp();
        self.free.clone_from(self.ledger.free());
        writes.extend(
            created_offers
                .iter()
                .filter_map(|key| self.publish(cache, key, is_contested, now_ms)),
        );
        writes
    }
}

impl AllocationRound<'_> {
    /// Allocates in DRF order until nothing more fits.
    fn fill(&mut self) {
        let waiting: Vec<ObjectKey> = self.queue.active_frameworks().cloned().collect();
        let mut builtin = self.activate_builtins(&waiting);
        self.activate_externals();
        let mut hoarders = Vec::new();
        while let Some((key, pool)) = self.allocator.shares.next() {
            let framework = self.cache.queued_framework(&key);
            // The framework may have left the pool since it was activated.
            let framework =
                framework.filter(|of| of.unsuppressed_pools().any(|open| *open == pool));
            let framework = framework.filter(|of| self.cache.usable_pool(of, &pool).is_some());
            // The framework may also still be active from an earlier round, although it is now in
            // backoff or terminating.
            let framework = framework.filter(|of| self.is_eligible(of));
            let framework = framework.cloned();
            let given = match framework {
                // The round's task budget is used up. Stop the round, or later frameworks would
                // take the resources that this framework needs.
                Some(framework)
                    if framework.scheduler == Scheduler::Builtin && self.budget == 0 =>
                {
                    self.allocator.dirty = true;
                    break;
                }
                Some(framework) if framework.scheduler == Scheduler::Builtin => {
                    self.place_within_budget(&framework);
                    let wants_more = self.activate_builtin(&key, &pool);
                    builtin -= usize::from(!wants_more && builtin > 0);
                    wants_more
                }
                Some(_) if builtin == 0 && self.allocator.external_state.offerable.is_empty() => {
                    break;
                }

                Some(framework) if self.is_served_last(&key) => {
                    hoarders.push(OfferRecipient {
                        framework,
                        pool: pool.clone(),
                    });
                    false
                }
                Some(framework) => {
                    let to = OfferRecipient {
                        framework,
                        pool: pool.clone(),
                    };
                    self.offer_for_placeholder(&to, builtin > 0) || self.grant(&to, builtin > 0)
                }
                None => false,
            };
            if !given {
                self.allocator.shares.deactivate(&key, &pool);
            }
        }
        if self.budget == 0 {
            return self.deactivate_builtins(&waiting);
        }
        while !hoarders.is_empty() {
            hoarders.retain(|to| self.grant(to, false));
        }
    }

    /// Whether the external framework gets only what nothing else waits for. With their empty
    /// shares, frameworks that let offers expire would pass the free capacity around forever.
    fn is_served_last(&self, key: &ObjectKey) -> bool {
        let Allocator {
            demands,
            starvation,
            ..
        } = &*self.allocator;
        !self.queue.is_empty() && demands.is_hoarding(key) && starvation.unit_of(key).is_none()
    }

    /// Enters these frameworks in the DRF order. Returns how many have a unit that is not blocked.
    fn activate_builtins(&mut self, waiting: &[ObjectKey]) -> usize {
        let mut count = 0;
        for key in waiting {
            if let Some((_, pool)) = self.builtin_framework(key) {
                count += usize::from(self.activate_builtin(key, &pool));
            } else {
                // The built-in scheduler cannot serve this framework. A framework or pool change
                // requeues it.
                self.queue.deactivate(key);
            }
        }
        count
    }

    /// Enters the framework in the DRF order with its next unit. Returns false if it has none that
    /// is not blocked.
    fn activate_builtin(&mut self, key: &ObjectKey, pool: &ObjectName) -> bool {
        let Some(unit) = self.queue.next_unit(self.cache, key) else {
            return false;
        };
        let next = self.queue.next_request(&self.allocator.shares, &unit);
        self.allocator.shares.activate(key, pool, next);
        true
    }

    /// Releases what was kept free for a pool that has just been given resources.
    pub(super) fn shrink_guarantee_holds(&mut self, pool: &str) {
        let Allocator {
            guarantee_holds,
            shares,
            ledger,
            ..
        } = &mut *self.allocator;
        guarantee_holds.shrink(self.cache, shares, ledger, pool);
    }

    /// Deactivates the built-in frameworks after a round that ended early.
    fn deactivate_builtins(&mut self, waiting: &[ObjectKey]) {
        for key in waiting {
            if let Some((_, pool)) = self.builtin_framework(key) {
                self.allocator.shares.deactivate(key, &pool);
            }
        }
    }

    /// False if the framework is terminating, or in backoff after a rejected offer.
    fn is_eligible(&self, framework: &CachedFramework) -> bool {
        !framework.meta.deleting && !self.allocator.backoff_until.contains_key(&framework.key)
    }

    /// Returns the framework and its scheduling pool, if the built-in scheduler may serve it now.
    fn builtin_framework(&self, key: &ObjectKey) -> Option<(Arc<CachedFramework>, ObjectName)> {
        let framework = self.cache.queued_framework(key)?;
        let pool = self.cache.scheduling_pool(framework)?;
        let serves = framework.scheduler == Scheduler::Builtin && !framework.meta.deleting;
        serves.then(|| (Arc::clone(framework), pool.name.clone()))
    }

    /// Tries the next unit of a built-in framework. Returns the number of tasks placed, or `None`
    /// if there is no unit to try or the round's budget is used up.
    fn place_within_budget(&mut self, to: &CachedFramework) -> Option<usize> {
        if self.budget == 0 {
            self.allocator.dirty = true;
            return None;
        }
        let placed = self.place_next(to)?;
        self.budget = self.budget.saturating_sub(placed);
        Some(placed)
    }

    /// Places a scheduling unit whose preemption victims have terminated, before other tasks can
    /// take the freed capacity.
    fn place_nominated(&mut self, nomination: &ReadyNomination) {
        let framework = self.cache.queued_framework(&nomination.framework);
        let Some(framework) = framework.filter(|own| self.is_eligible(own)) else {
            return;
        };
        let waits = |task: &Arc<CachedTask>| {
            let is_queued = matches!(
                self.queue.position(&task.key),
                Some(QueuePosition::Queued { .. })
            );
            // A placeholder never changes, and may have been nominated with a smaller size.
            is_queued.then(|| Arc::clone(self.cache.tasks.get(&task.key).unwrap_or(task)))
        };
        // All tasks must still be pending, or the freed capacity no longer matches the request.
        let tasks: Option<Vec<Arc<CachedTask>>> = nomination.unit.tasks.iter().map(waits).collect();
        if let Some(tasks) = tasks {
            let unit = SchedulingUnit {
                tasks,
                ..nomination.unit.clone()
            };
            self.place_assigned(framework, &unit, nomination);
        }
    }
}
