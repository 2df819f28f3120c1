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
use super::binding::BindFailure;
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeTarget, ResourceSource};
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::preempt::ReadyNomination;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit, TaskClass};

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
    /// offer.
    pub(super) last_granted: HashMap<(ObjectKey, ObjectName), ObjectName>,
    /// The (external framework, pool) pairs whose next placeholder did not fit in this round.
    pub(super) unplaced: BTreeSet<(ObjectKey, ObjectName)>,
    /// The frameworks that were overtaken in this round, with the class of their unit (`turn.rs`).
    pub(super) overtaken: BTreeSet<(ObjectKey, TaskClass)>,
    /// The offers that were made for placeholders whose size is a guess.
    pub(super) guessed: Vec<(ObjectKey, OfferRecipient)>,
    /// Whether the last grant was smaller than the agent allows (`offer_sizes.rs`).
    pub(super) is_last_grant_partial: bool,
    /// Whether several frameworks or reservations wait.
    pub(super) is_contested: bool,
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
    /// Runs one round. Returns the writes that bind tasks and create offers, and the indexes of the
    /// nominations that did not fit.
    pub fn run_round(
        &mut self,
        cache: &ObjectCache,
        queue: &mut SchedulingQueue,
        ready: &[ReadyNomination],
        now_ms: u64,
    ) -> (Vec<QueuedWrite>, Vec<usize>) {
        self.prepare_round(cache, queue, now_ms);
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
            overtaken: BTreeSet::new(),
            guessed: Vec::new(),
            is_last_grant_partial: false,
            is_contested,
            has_externals: false,
            freed_by_stamp: BTreeMap::new(),
        };
        let unplaced = (0..ready.len()).filter(|at| round.place_nominated(&ready[*at]).is_err());
        let unplaced = unplaced.collect();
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
        (writes, unplaced)
    }

    /// Updates shares and holds, and unblocks what may fit now.
    fn prepare_round(&mut self, cache: &ObjectCache, queue: &mut SchedulingQueue, now_ms: u64) {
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
        if self.starvation.needs_plan(queue, now_ms) {
            self.freed |= self.plan_holds(cache, queue, now_ms);
        }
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
    }
}

impl AllocationRound<'_> {
    /// Allocates in DRF order until nothing more fits.
    fn fill(&mut self) {
        let waiting: Vec<ObjectKey> = self.queue.active_frameworks().cloned().collect();
        self.activate_externals();
        let mut placing = self.activate_queues(&waiting);
        let mut hoarders = Vec::new();
        while let Some((key, pool)) =
            self.next_framework(|key, pool| placing.get(key) == Some(pool))
        {
            let framework = self.cache.queued_framework(&key);
            // The framework may have left the pool since it was activated.
            let framework =
                framework.filter(|of| of.unsuppressed_pools().any(|open| *open == pool));
            let framework = framework.filter(|of| self.cache.usable_pool(of, &pool).is_some());
            // The framework may also still be active from an earlier round, although it is now in
            // backoff or terminating.
            let framework = framework.filter(|of| self.is_eligible(of));
            let framework = framework.cloned();
            let is_placing = placing.get(&key) == Some(&pool);
            let given = match framework {
                // The round's task budget is used up. Stop the round, or later frameworks would
                // take the resources that this framework needs.
                Some(_) if is_placing && self.budget == 0 => {
                    self.allocator.dirty = true;
                    break;
                }
                Some(framework) if is_placing => {
                    self.place_within_budget(&framework);
                    let wants_more = self.activate_queue(&key, &pool);
                    if !wants_more {
                        placing.remove(&key);
                    }
                    // An external framework goes on to get offers for tasks that are not known.
                    wants_more || self.gets_offers(&framework)
                }
                Some(framework) if !self.gets_offers(&framework) => false,
                Some(_)
                    if placing.is_empty() && self.allocator.external_state.offerable.is_empty() =>
                {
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
                    self.offer_for_placeholder(&to, !placing.is_empty())
                        || self.grant(&to, !placing.is_empty())
                }
                None => false,
            };
            if !given {
                self.allocator.shares.deactivate(&key, &pool);
            }
        }
        if self.budget == 0 {
            for (key, pool) in &placing {
                self.allocator.shares.deactivate(key, pool);
            }
            return;
        }
        while !hoarders.is_empty() {
            hoarders.retain(|to| self.grant(to, false));
        }
    }

    /// A forecast assumes that a scheduler launches what it waits for, and nothing else.
    pub(super) fn gets_offers(&self, framework: &CachedFramework) -> bool {
        framework.scheduler == Scheduler::External && self.allocator.forecast.is_none()
    }

    /// Whether the external framework gets only what nothing else waits for. With their empty
    /// shares, frameworks that let offers expire would pass the free capacity around forever.
    fn is_served_last(&self, key: &ObjectKey) -> bool {
        let Allocator {
            demands,
            starvation,
            ..
        } = &*self.allocator;
        demands.is_hoarding(key)
            && self.queue.frameworks().next().is_some()
            && starvation.unit_of(key).is_none()
    }

    /// Enters these frameworks in the DRF order. Returns those with a unit that is not blocked, and their pools.
    fn activate_queues(&mut self, waiting: &[ObjectKey]) -> BTreeMap<ObjectKey, ObjectName> {
        let mut placing = BTreeMap::new();
        for key in waiting {
            match self.placing_pool(key) {
                Some(pool) if self.activate_queue(key, &pool) => {
                    _ = placing.insert(key.clone(), pool)
                }
                Some(_) => {}
                // It cannot be served now. A framework or pool change requeues it.
                None => self.queue.deactivate(key),
            }
        }
        placing
    }

    /// Enters the framework in the DRF order with its next unit. Returns false if it has none that
    /// is not blocked.
    fn activate_queue(&mut self, key: &ObjectKey, pool: &ObjectName) -> bool {
        let Some(unit) = self.next_unit_of(key) else {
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

    /// False if the framework is terminating, or in backoff after a rejected offer.
    fn is_eligible(&self, framework: &CachedFramework) -> bool {
        !framework.meta.deleting && !self.allocator.backoff_until.contains_key(&framework.key)
    }

    /// Returns the pool in whose DRF order the framework's queued tasks are placed, if they can be now.
    fn placing_pool(&self, key: &ObjectKey) -> Option<ObjectName> {
        let framework = self
            .cache
            .queued_framework(key)
            .filter(|it| self.is_eligible(it))?;
        let mut pools = framework.unsuppressed_pools();
        pools
            .find(|pool| self.cache.usable_pool(framework, pool).is_some())
            .cloned()
    }

    /// Tries the next unit of a framework. Returns the number of tasks placed, or `None`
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
    fn place_nominated(&mut self, nomination: &ReadyNomination) -> Result<(), BindFailure> {
        let framework = self.cache.queued_framework(&nomination.framework);
        let framework = framework
            .filter(|own| self.is_eligible(own))
            .ok_or(BindFailure::Quota)?;
        let waits = |task: &Arc<CachedTask>| {
            let is_queued = matches!(
                self.queue.position(&task.key),
                Some(QueuePosition::Queued { .. })
            );
            // An offer may have been nominated with another size than its task has.
            let current = self
                .cache
                .tasks
                .get(&task.key)
                .filter(|_| framework.scheduler == Scheduler::Builtin);
            is_queued.then(|| Arc::clone(current.unwrap_or(task)))
        };
        // All tasks must still be pending, or the freed capacity no longer matches the request.
        let tasks: Option<Vec<Arc<CachedTask>>> = nomination.unit.tasks.iter().map(waits).collect();
        let is_wanted = self
            .queue
            .demand(&framework.key, &nomination.unit.class)
            .count()
            > 0
            || framework.scheduler == Scheduler::Builtin;
        let Some(tasks) = tasks.filter(|_| is_wanted) else {
            return Ok(());
        };
        let unit = SchedulingUnit {
            tasks,
            ..nomination.unit.clone()
        };
        let mut suspended = Vec::new();
        for (agent, hold) in &nomination.later_holds {
            let ledger = &mut self.allocator.ledger;
            suspended.push((
                agent,
                hold,
                ledger.account(agent).holds().get(hold).cloned(),
            ));
            ledger.set_hold(agent, hold, None);
        }
        let placed = self.place_assigned(framework, &unit, nomination);
        for (agent, hold, held) in suspended {
            self.allocator.ledger.set_hold(agent, hold, held);
        }
        placed
    }
}
