//! `AllocationRound`: allocation by progressive filling. The framework with the smallest weighted
//! share gets one unit (a task, a gang or a slice of an agent). This repeats until nothing more can
//! be allocated.
//!
//! A framework is *placing* while it has queued units that are not blocked (`binding.rs`). An external
//! framework that is not placing gets *grants*: free resources for tasks that are not known (`grant.rs`).
//!
//! The cost of a round depends on what it allocates, not on the cluster size. A framework or task
//! class for which nothing was found is skipped until capacity is freed. It is then checked only
//! against the agents that freed capacity.

mod backfill;
mod binding;
mod choices;
mod displace;
mod gang;
mod grant;
mod offer_sizes;
mod other_agents;
mod revocable;
mod target;
mod turn;
mod unattended;
mod unit_offers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use self::binding::BindFailure;
use super::Allocator;
use super::externals::{FreedByStamp, OfferRecipient};
use super::offers::OfferContext;
use crate::count_limits::{lacks_place_for_executor, limit_on_offers, quota_in_way};
use crate::effect::QueuedWrite;
use crate::ledger::ChargeTarget;
use crate::model::{CachedFramework, ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::{ObjectCache, QuotaUsage};
use crate::preempt::ReadyNomination;
use crate::queue::{QueuePosition, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::time::UnixMillis;

/// Maximum number of tasks placed per round. It is enough to fill a transaction, but small enough
/// that the first task's binding does not wait long for the round to finish.
const TASKS_MAX: usize = 512;

/// Maximum pending bindings. Beyond this the Raft log is the bottleneck, and rounds place no tasks.
const PENDING_BINDINGS_MAX: usize = 4_096;

/// The state and results of one allocation round.
pub(super) struct AllocationRound<'a> {
    cache: &'a ObjectCache,
    queue: &'a mut SchedulingQueue,
    allocator: &'a mut Allocator,
    now: UnixMillis,
    /// Number of tasks that may still be placed.
    budget: usize,
    /// All offers of the round, in creation order.
    created_offers: Vec<ObjectKey>,
    /// The writes that bind the tasks of built-in frameworks to agents.
    writes: Vec<QueuedWrite>,
    /// For each (external framework, pool) pair, the agent whose resources were last added to an
    /// offer.
    last_granted: HashMap<(ObjectKey, ObjectName), ObjectName>,
    /// The (external framework, pool) pairs whose next placeholder did not fit in this round.
    unplaced: BTreeSet<(ObjectKey, ObjectName)>,
    /// The frameworks that were overtaken in this round, with the class of their unit (`turn.rs`).
    overtaken: BTreeSet<(ObjectKey, TaskClass)>,
    /// The offers that were made for placeholders whose size is a guess.
    guessed: Vec<(ObjectKey, OfferRecipient)>,
    /// Whether the last grant was smaller than the agent allows (`offer_sizes.rs`).
    is_last_grant_partial: bool,
    /// Whether several frameworks or reservations wait.
    is_contested: bool,
    /// Whether any external framework takes part in the round.
    has_externals: bool,
    freed_by_stamp: FreedByStamp,
}

impl<'a> AllocationRound<'a> {
    /// Updates shares and holds, and unblocks what may fit now.
    pub(super) fn start(
        allocator: &'a mut Allocator,
        cache: &'a ObjectCache,
        queue: &'a mut SchedulingQueue,
        now: UnixMillis,
    ) -> Self {
        let accounts = &mut allocator.accounts;
        let bindings = &allocator.pending_bindings;
        accounts.start_round(cache, queue);
        queue.set_total(accounts.ledger.total());
        let superseded = allocator
            .forecast
            .as_ref()
            .map(|forecast| &forecast.superseded);
        allocator
            .holds
            .start_round(cache, queue, accounts, bindings, superseded, now);

        // A nomination holds a part of its pool's limit. No agent changes when that is released.
        if accounts.shares.take_released_nomination() {
            accounts.mark_freed();
        }
        // Freed quota may help any blocked class. A changed agent helps only those that lacked capacity.
        if accounts.has_freed_quota() {
            queue.unblock(false);
            allocator.externals.retry_withheld();
        }
        if accounts.has_changed_agents() {
            queue.unblock(true);
        }

        let is_contested =
            queue.frameworks().nth(1).is_some() || !cache.placeholders.frameworks.is_empty();
        let budget = TASKS_MAX.min(PENDING_BINDINGS_MAX.saturating_sub(bindings.len()));
        Self {
            cache,
            queue,
            allocator,
            now,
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
        }
    }

    /// Returns the round's writes, and the indexes of the nominations that did not fit.
    pub(super) fn run(mut self, ready: &[ReadyNomination]) -> (Vec<QueuedWrite>, Vec<usize>) {
        // Nominations go first. Otherwise the DRF order could give away what was freed for them.
        let mut unplaced = Vec::new();
        for (index, nomination) in ready.iter().enumerate() {
            if self.place_nominated(nomination).is_err() {
                unplaced.push(index);
            }
        }

        self.check_choosable();
        self.fill();
        self.complete_guessed_offers();
        if self.has_externals && self.created_offers.is_empty() {
            self.allocator.externals.back_off(self.now);
        }
        self.allocator.accounts.finish_round();

        let allocator = self.allocator;
        let is_paced = |key: &ObjectKey| {
            let framework = self.cache.frameworks.get(key);
            framework.is_some_and(|framework| framework.is_mesos)
                && allocator.demands.has_launched(key)
        };
        let offers = allocator.offers.index();
        let due = (allocator.pacing).take_due(offers, self.created_offers, is_paced, self.now);
        let mut context = OfferContext {
            cache: self.cache,
            accounts: &mut allocator.accounts,
            demands: &mut allocator.demands,
            bindings: &mut allocator.pending_bindings,
            now: self.now,
        };
        for key in &due {
            self.writes.extend(allocator.offers.publish(
                &mut context,
                &allocator.externals,
                key,
                self.is_contested,
            ));
        }
        (self.writes, unplaced)
    }

    /// Allocates in DRF order until nothing more fits.
    fn fill(&mut self) {
        let waiting: Vec<ObjectKey> = self.queue.active_frameworks().cloned().collect();
        self.has_externals = self.allocator.externals.activate(
            self.cache,
            &mut self.allocator.accounts,
            &self.allocator.demands,
            self.now,
        );
        let mut placing = self.activate_queues(&waiting);
        let has_newcomer =
            self.has_externals && (self.allocator.demands).has_newcomer(self.allocator.offers());
        let mut served_last = Vec::new();
        let mut unattended = Vec::new();

        while let Some((key, pool)) =
            self.next_framework(|key, pool| placing.get(key) == Some(pool))
        {
            let is_placing = placing.get(&key) == Some(&pool);
            let framework = self.servable_framework(&key, &pool, is_placing);
            let stays_active = match framework {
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
                    wants_more || self.gets_grants(&framework)
                }
                Some(framework) if !self.gets_grants(&framework) => false,
                // No unit is left to place and every agent is full, so the other frameworks need
                // not be visited.
                Some(_)
                    if placing.is_empty() && !self.allocator.externals.has_offerable_agents() =>
                {
                    break;
                }
                Some(framework) if framework.has_no_scheduler() => {
                    let pool = pool.clone();
                    unattended.push(OfferRecipient { framework, pool });
                    false
                }
                Some(framework) if self.is_served_last(&key, has_newcomer) => {
                    served_last.push(OfferRecipient {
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

                    // While queued units compete, an offer grows in small steps. A whole agent in
                    // one turn would take the framework far beyond its share.
                    let others_are_placing = !placing.is_empty();
                    self.offer_for_placeholder(&to, others_are_placing)
                        || self.grant(&to, others_are_placing)
                }
                None => false,
            };
            if !stays_active {
                self.allocator.accounts.shares.deactivate(&key, &pool);
            }
        }

        // The task budget ran out, so waiting units may still need the free capacity. Keep it for
        // the next round, and offer none to the frameworks that are served last.
        if self.budget == 0 {
            for (key, pool) in &placing {
                self.allocator.accounts.shares.deactivate(key, pool);
            }
            return;
        }

        while !served_last.is_empty() {
            served_last.retain(|to| self.grant(to, false));
        }
        for to in &unattended {
            self.grant_unattended(to);
        }
    }

    /// Returns the framework if it can still be served in this pool. It may have been activated in an
    /// earlier round, and since have left the pool, entered a backoff or begun to terminate.
    fn servable_framework(
        &self,
        key: &ObjectKey,
        pool: &ObjectName,
        is_placing: bool,
    ) -> Option<Arc<CachedFramework>> {
        let framework = self.cache.queued_framework(key)?;
        let is_servable = (is_placing || framework.unsuppressed_pools().any(|open| open == pool))
            && self.cache.usable_pool(framework, pool).is_some()
            && self.allocator.externals.is_eligible(framework);
        is_servable.then(|| Arc::clone(framework))
    }

    fn ensure_draft(&mut self, to: &OfferRecipient, target: &ChargeTarget) -> ObjectKey {
        self.allocator
            .offers
            .ensure_draft(to, target, &mut self.created_offers, self.now)
    }

    fn extend_draft(&mut self, key: &ObjectKey, more: &Resources, reserved: &ReservedParts) {
        let (offers, mut context) = self.allocator.offers_with_context(self.cache);
        offers.extend_draft(&mut context, key, more, reserved);
    }

    /// Whether a limit leaves the framework nothing to start on a further offer.
    fn is_at_limit(&self, framework: &CachedFramework, pool: &str) -> bool {
        limit_on_offers(self.cache, self.allocator.shares(), framework, pool).is_some()
    }

    /// Whether a quota has no place for the unit, or its executor is being bound with an earlier task.
    fn must_wait(&self, unit: &SchedulingUnit) -> bool {
        let bindings = &self.allocator.pending_bindings;
        let being_bound = |namespace: &str| {
            let tasks = bindings
                .iter()
                .filter(|(key, _)| *key.namespace == *namespace);
            let tasks = tasks.filter_map(|(key, _)| Some(&**self.cache.tasks.get(key)?));
            QuotaUsage::of(tasks.filter(|task| task.waiting_launch.is_some()))
        };
        let mut launches = unit
            .tasks
            .iter()
            .filter(|task| task.waiting_launch.is_some());
        let assumed = self.allocator.offers.assumed_tasks();
        let ahead = bindings.tasks(self.cache).chain(assumed);
        launches.any(|task| bindings.get(&task.key).is_some())
            || (self.cache.exceeded_bound_tasks(&unit.tasks, ahead)).is_some()
            || quota_in_way(self.cache, &unit.tasks, being_bound).is_some()
    }

    /// Whether a launch on the agent would be dropped, so that an offer of it is useless.
    fn would_drop_launch(&self, to: &OfferRecipient, agent: &ObjectName) -> bool {
        if lacks_place_for_executor(self.cache, &to.framework.key, agent) {
            return true;
        }
        self.allocator.externals.would_refuse_again(
            self.cache,
            &self.allocator.accounts,
            to,
            agent,
            self.now,
        )
    }

    /// Whether the framework is served with offers. A forecast makes none: it assumes that an
    /// external scheduler launches its waiting tasks, and nothing else.
    fn gets_offers(&self, framework: &CachedFramework) -> bool {
        framework.scheduler == Scheduler::External && self.allocator.forecast.is_none()
    }

    fn gets_grants(&self, framework: &CachedFramework) -> bool {
        self.gets_offers(framework) && framework.wants_grants()
    }

    /// Whether the external framework gets only what the others leave.
    fn is_served_last(&self, key: &ObjectKey, has_newcomer: bool) -> bool {
        let demands = &self.allocator.demands;
        // A framework that lets its offers expire keeps a small share, and so stays early in DRF order.
        // Several of them would otherwise be offered the free capacity in turn, forever.
        let is_hoarding = demands.is_hoarding(key) && self.queue.frameworks().next().is_some();
        // One that only declines keeps a share of zero. Built-in tasks would take each of its offers,
        // ahead of a framework that is before them in DRF order.
        let is_in_way = has_newcomer && demands.only_declines(key);
        let starvation = self.allocator.holds.starvation();
        (is_hoarding || is_in_way) && starvation.unit_of(key).is_none()
    }

    /// Enters these frameworks in the DRF order. Returns those with a unit that is not blocked, and their pools.
    fn activate_queues(&mut self, waiting: &[ObjectKey]) -> BTreeMap<ObjectKey, ObjectName> {
        let mut placing = BTreeMap::new();
        for key in waiting {
            match self.placing_pool(key) {
                Some(pool) if self.activate_queue(key, &pool) => {
                    placing.insert(key.clone(), pool);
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
        let next = self
            .queue
            .next_request(&self.allocator.accounts.shares, &unit);
        self.allocator.accounts.shares.activate(key, pool, next);
        true
    }

    /// Returns the pool in whose DRF order the framework's queued tasks are placed, if they can be now.
    fn placing_pool(&self, key: &ObjectKey) -> Option<ObjectName> {
        let framework = self
            .cache
            .queued_framework(key)
            .filter(|framework| self.allocator.externals.is_eligible(framework))?;
        // Tasks whose agents are chosen need no offers, so they are placed in suppressed pools too.
        let binds_choices = framework.scheduler == Scheduler::External && !framework.has_ended();
        let for_choices = framework.all_pools().filter(|_| binds_choices);
        let mut pools = framework.unsuppressed_pools().chain(for_choices);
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
            .filter(|framework| self.allocator.externals.is_eligible(framework))
            .ok_or(BindFailure::Quota)?;
        let is_builtin = framework.scheduler == Scheduler::Builtin;
        let is_chosen = nomination.unit.is_chosen();

        let mut tasks = Vec::new();
        for nominated in &nomination.unit.tasks {
            // All tasks must still be pending, or the freed capacity no longer matches the request.
            let position = self.queue.position(&nominated.key);
            if !matches!(position, Some(QueuePosition::Queued { .. })) {
                return Ok(());
            }
            // A binding needs the task's current version. An offer keeps the nominated size, which may
            // differ from the task's.
            if (is_builtin || is_chosen)
                && let Some(current) = self.cache.tasks.get(&nominated.key)
            {
                tasks.push(Arc::clone(current));
            } else {
                tasks.push(Arc::clone(nominated));
            }
        }

        // An external framework may need no further offer for this class by now.
        let class = &nomination.unit.class;
        if !is_builtin && self.queue.demand(&framework.key, class).count() == 0 {
            return Ok(());
        }
        let unit = SchedulingUnit {
            tasks,
            ..nomination.unit.clone()
        };

        // Later nominations hold capacity on the same agents, and their victims may still run.
        // Lift their holds during the placement, or they would block this earlier one.
        let mut suspended = Vec::new();
        for (agent, hold) in &nomination.later_holds {
            let ledger = &mut self.allocator.accounts.ledger;
            suspended.push((
                agent,
                hold,
                ledger.account(agent).holds().get(hold).cloned(),
            ));
            ledger.set_hold(agent, hold, None);
        }
        let placed = self.place_assigned(framework, &unit, nomination);
        for (agent, hold, held) in suspended {
            self.allocator.accounts.ledger.set_hold(agent, hold, held);
        }
        placed
    }
}
