//! Places queued tasks on agents, a gang either completely or not at all. Those of built-in frameworks, and
//! those whose agents are chosen, are then bound. The others get offers.

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_manifests::kinds::RunTime;
use stoa_manifests::resources::{Ranges, Resources};

use super::AllocationRound;
use super::displace::ChosenAgent;
use crate::ledger::ChargeTarget;
use crate::model::{CachedFramework, CachedPool, CachedTask, ObjectKey, ObjectName};
use crate::placement::{ColocatedRequest, HoldBypass};
use crate::preempt::ReadyNomination;
use crate::queue::{SchedulingQueue, SchedulingUnit};
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// Why a scheduling unit (a task or a gang) could not be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BindFailure {
    /// No agent has enough free capacity. The next attempt needs to check only the agents that have
    /// freed capacity since.
    Capacity,
    /// A limit or a guarantee blocks the unit, or its request is invalid.
    Quota,
}

/// Why a scheduling unit is placed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlacementCause {
    /// It is next in DRF order.
    Order,
    /// Capacity was kept for it, and no task was evicted.
    Nomination,
    /// Tasks were evicted for it.
    Preemption,
}

/// A scheduling unit that is being placed in one pool.
pub(super) struct BindContext<'a> {
    pub(super) framework: &'a CachedFramework,
    pub(super) pool: &'a CachedPool,
    /// The pool's time limits, with what it inherits.
    pub(super) run_time: RunTime,
    pub(super) unit: &'a SchedulingUnit,
    /// The parts of the unit that need an agent each.
    pub(super) members: &'a [ColocatedRequest<'a>],
    /// The scalars that the whole unit requests.
    pub(super) total: &'a Resources,
    /// The agents to consider. `None` means all.
    pub(super) candidates: Option<&'a BTreeSet<ObjectName>>,
    pub(super) bypass: HoldBypass,
    /// Whether other pools' guarantees leave enough unreserved resources for the unit.
    pub(super) has_headroom: bool,
    pub(super) cause: PlacementCause,
    /// Whether the placement only tests that the unit fits, and is undone.
    pub(super) is_trial: bool,
    /// Set if the unit backfills a part of its pool's limit that is held for a starved unit. It is
    /// the time at which the starved unit needs that part.
    pub(super) limit_needed_at: Option<UnixMillis>,
}

impl AllocationRound<'_> {
    /// Tries the framework's next scheduling unit, and blocks its class if it does not fit. Returns
    /// the number of tasks placed, or `None` if all classes are blocked.
    pub(super) fn place_next(&mut self, framework: &CachedFramework) -> Option<usize> {
        let unit = self.next_unit_of(&framework.key)?;
        let among = self.agents_to_retry(&framework.key, &unit);
        let Err(failure) = self.place_in_any_pool(framework, &unit, among.as_ref()) else {
            return Some(unit.tasks.len());
        };
        if self.place_shorter(framework, &unit, among.as_ref()) {
            return Some(1);
        }

        // The rest of the class has the same requirements, so skip it until something is freed.
        // The stamp is read after the rollback, which must not count as freed capacity.
        let stamp = self.allocator.accounts.ledger.stamp();
        self.queue.block(
            &framework.key,
            &unit.class,
            stamp,
            failure == BindFailure::Capacity,
        );
        Some(0)
    }

    /// Returns the agents that have freed capacity since the unit last failed, or `None` for all.
    pub(super) fn agents_to_retry(
        &self,
        framework: &ObjectKey,
        unit: &SchedulingUnit,
    ) -> Option<BTreeSet<ObjectName>> {
        // Capacity freed on one agent may let a whole gang fit, using other agents too.
        if unit.tasks.len() != 1 && !unit.colocated {
            return None;
        }
        let tried = self.queue.failed_at_stamp(framework, &unit.class)?;
        Some(
            self.allocator
                .accounts
                .ledger
                .freed_since(tried)?
                .cloned()
                .collect(),
        )
    }

    /// Places a unit in the best of its framework's pools in which it fits, or else on revocable CPUs.
    pub(super) fn place_in_any_pool(
        &mut self,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
        among: Option<&BTreeSet<ObjectName>>,
    ) -> Result<(), BindFailure> {
        let shares = self.allocator.shares();
        let total = self.allocator.accounts.ledger.total();
        let pools = SchedulingQueue::candidate_pools(self.cache, shares, total, framework, unit);
        let mut failure = BindFailure::Quota;
        let revocable = pools
            .iter()
            .filter_map(|pool| Some((pool, self.on_revocable_cpus(framework, unit, pool)?)));
        let revocable: Vec<_> = revocable.collect();

        // Revocable CPUs can be taken back at any time, so try ordinary CPUs in every pool first.
        let regular = pools.iter().map(|pool| (pool, unit));
        for (pool, unit) in regular.chain(revocable.iter().map(|(pool, unit)| (*pool, unit))) {
            match self.place_in_order(framework, pool, unit, among) {
                Ok(()) => return Ok(()),
                Err(BindFailure::Capacity) => failure = BindFailure::Capacity,
                Err(BindFailure::Quota) => {}
            }
        }
        Err(failure)
    }

    /// Places a unit that is next in DRF order, on one of the `candidates` if they are given.
    pub(super) fn place_in_order(
        &mut self,
        framework: &CachedFramework,
        pool: &ObjectName,
        unit: &SchedulingUnit,
        candidates: Option<&BTreeSet<ObjectName>>,
    ) -> Result<(), BindFailure> {
        self.place_in_pool(framework, pool, unit, candidates, Self::place_around_holds)
    }

    /// Places each task of the unit on the agent that was nominated for it, if there is one.
    pub(super) fn place_assigned(
        &mut self,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
        nomination: &ReadyNomination,
    ) -> Result<(), BindFailure> {
        let ReadyNomination { pool, agents, .. } = nomination;

        // Only offers were rescinded for the unit, and the search for those does not score agents.
        // Try an ordinary placement first, which may find a better agent.
        if nomination.only_offers
            && unit.is_bound_directly(framework)
            && self.place_in_order(framework, pool, unit, None).is_ok()
        {
            return Ok(());
        }

        // The capacity was freed for this unit, so holds for starved units and guarantees do not
        // keep it out.
        let place = |round: &mut Self, context: &mut BindContext<'_>| {
            let starvation = round.allocator.holds.starvation();
            context.bypass = starvation.full_bypass(unit, context.run_time, round.now);
            context.bypass.guarantees = true;
            context.cause = if nomination.has_victims {
                PlacementCause::Preemption
            } else {
                PlacementCause::Nomination
            };
            let agent_of = |member: &ColocatedRequest<'_>| agents.get(&member.tasks.first()?.key);
            let assigned: Vec<&ObjectName> = context.members.iter().filter_map(agent_of).collect();
            round.place_members(context, context.members, &assigned)
        };
        self.place_in_pool(framework, pool, unit, None, place)
    }

    /// Checks the pool's limits, lets `place` choose the agents, and queues the bindings.
    pub(super) fn place_in_pool(
        &mut self,
        framework: &CachedFramework,
        pool: &ObjectName,
        unit: &SchedulingUnit,
        candidates: Option<&BTreeSet<ObjectName>>,
        place: impl FnOnce(&mut Self, &mut BindContext<'_>) -> Result<(), BindFailure>,
    ) -> Result<(), BindFailure> {
        let shares = self.allocator.shares();
        let ledger = self.allocator.ledger();
        let total = unit.total();
        // Check limits first, which is cheaper than scanning agents.
        shares
            .within_limits(pool, &total)
            .map_err(|_reason| BindFailure::Quota)?;
        let count = unit.running_count();
        if count > 0 && shares.exceeded_cap(pool, count).is_some() || self.must_wait(unit) {
            return Err(BindFailure::Quota);
        }

        let run_time = self.cache.run_time_of(pool);
        let members = unit.members(ledger.total()).ok_or(BindFailure::Quota)?;
        let mut context = BindContext {
            framework,
            pool: self
                .cache
                .usable_pool(framework, pool)
                .ok_or(BindFailure::Quota)?,
            unit,
            members: &members,
            total: &total,
            candidates,
            run_time,
            limit_needed_at: None,
            bypass: self
                .allocator
                .holds
                .starvation()
                .own_bypass(unit, run_time, self.now),
            cause: PlacementCause::Order,
            is_trial: false,
            has_headroom: !shares.has_unmet_guarantees()
                || unit.is_critical()
                || shares
                    .withheld_excess(pool, ledger.free(), &total)
                    .is_zero(),
        };

        place(self, &mut context)?;

        // Every task now has a pending binding. What becomes of that depends on whose unit it is.
        if let Some(forecast) = &mut self.allocator.forecast {
            forecast.placed.extend(unit.tasks.iter().cloned());
            // It can foresee an eviction only for a holder whose start is known.
            if self.backfill_until(&context) > Some(self.now) {
                self.record_terms(&context);
            }
        } else if framework.is_reservation() {
            self.hold_for_reservation(&context);
        } else if unit.is_bound_directly(framework) {
            self.record_terms(&context);
            self.send_bindings(&context);
        } else if self.skips_turn(&context) {
            self.roll_back(&context);
            return Err(BindFailure::Capacity);
        } else if self.leave_to_choice(&context) {
            return Ok(());
        } else {
            self.offer_for_unit(&context)?;
        }

        // An offer does not start a task, so the task stays queued until its scheduler launches
        // it. Everything else leaves the queue now.
        if self.gets_offers(framework) && !unit.is_placeholder() && !unit.is_chosen() {
            self.queue.record_offer(&framework.key, &unit.class);
        } else {
            unit.tasks.iter().for_each(|task| self.queue.claim(task));
        }
        self.allocator
            .holds
            .on_placed(self.cache, &mut self.allocator.accounts, pool, unit);
        Ok(())
    }

    /// Places the unit in up to three attempts. The first respects the soft holds. The second also
    /// uses the holds of starved units that this unit precedes, and bookings for which it can be
    /// evicted. The third uses holds for guarantees, if those can move to other agents.
    pub(super) fn place_around_holds(
        &mut self,
        context: &mut BindContext<'_>,
    ) -> Result<(), BindFailure> {
        let mut placed = self.place_unit(context);

        // Second attempt: also use the holds and bookings that this unit may bypass. Trying
        // without them first leaves them intact whenever there is other capacity.
        let allocator = &self.allocator;
        let has_holds = !allocator.holds.starvation().units().is_empty()
            || allocator.accounts.ledger.has_bookings();
        if placed.is_err() && (has_holds || context.unit.is_critical()) {
            let bypass = allocator.holds.starvation().bypass(
                (self.cache, &allocator.accounts.shares, self.queue),
                context.pool,
                context.unit,
                self.now,
            );
            if bypass != context.bypass {
                context.bypass = bypass;
                placed = self.place_unit(context);
            }
        }

        if placed != Err(BindFailure::Capacity)
            || !context.has_headroom
            || !self.allocator.holds.has_guarantees()
        {
            return placed;
        }

        // Third attempt: the cluster has enough for all guarantees, but their holds may be on the
        // only agents that suit the unit. Take that capacity, and keep it only if the holds can
        // move to other agents.
        context.bypass.guarantees = true;
        context.candidates = None;
        self.place_unit(context)?;
        let allocator = &mut *self.allocator;
        let bindings = context
            .unit
            .tasks
            .iter()
            .filter_map(|task| allocator.pending_bindings.get(&task.key));
        let agents: Vec<ObjectName> = bindings
            .map(|binding| binding.target.agent.clone())
            .collect();
        if allocator.holds.relocate_guarantees(
            self.cache,
            &mut allocator.accounts.ledger,
            &context.pool.name,
            &agents,
        ) {
            return Ok(());
        }
        self.roll_back(context);
        placed
    }

    /// Makes one attempt to place the unit, with the context's current bypass.
    fn place_unit(&mut self, context: &mut BindContext<'_>) -> Result<(), BindFailure> {
        let starvation = self.allocator.holds.starvation();
        let shares = self.allocator.shares();
        let request = (context.total, context.unit.running_count());
        let holder = |bypass| starvation.limit_holder(shares, &context.pool.name, request, bypass);

        // A starved unit also holds a part of its pool's limit. Otherwise smaller tasks would keep
        // the pool at its limit, and the held agents would be of no use.
        if holder(&context.bypass).is_some() {
            return Err(BindFailure::Quota);
        }

        // The unit may have passed only because it ends in time. Check again as if it never ended,
        // to learn by when it must be gone.
        if !starvation.units().is_empty() {
            let never_ending = HoldBypass {
                ends_at: None,
                delays_by: None,
                ..context.bypass.clone()
            };
            context.limit_needed_at = holder(&never_ending).and_then(|starved| {
                (context.bypass).may_stay_until(starved.start, starved.backfill_duration, self.now)
            });
        }
        self.place_gang(context)
    }

    /// Places each member on its `assigned` agent, or else on the best one. If one does not fit,
    /// all are rolled back.
    pub(super) fn place_members(
        &mut self,
        context: &BindContext<'_>,
        members: &[ColocatedRequest<'_>],
        assigned: &[&ObjectName],
    ) -> Result<(), BindFailure> {
        let gang_ports = static_ports(&context.unit.tasks);
        let mut left: Vec<usize> = (0..members.len()).collect();
        while !left.is_empty() {
            let mut postponed = Vec::new();

            for (at, member) in left.iter().filter_map(|at| Some((*at, members.get(*at)?))) {
                let mut request = member.placement(self.cache, context.pool, &context.bypass);
                request.pinned_agent = assigned.get(at).copied().or(request.pinned_agent);
                match self.find_target(context, &request) {
                    Ok(target) => member
                        .tasks
                        .iter()
                        .for_each(|task| self.assume_task(context, task, &target, &gang_ports)),
                    // Its affinity may be to a member that is placed after it.
                    Err(BindFailure::Capacity) if request.has_task_affinity() => postponed.push(at),
                    Err(reason) => {
                        self.roll_back(context);
                        return Err(reason);
                    }
                }
            }

            // A whole pass has placed nothing, so no further pass will.
            if postponed == left {
                self.roll_back(context);
                return Err(BindFailure::Capacity);
            }
            left = postponed;
        }
        Ok(())
    }

    /// Undoes the placement of all tasks of the unit.
    pub(super) fn roll_back(&mut self, context: &BindContext<'_>) {
        for placed in &context.unit.tasks {
            self.allocator
                .pending_bindings
                .forget(&mut self.allocator.accounts, &placed.key);
        }
    }

    /// Records the task's pending binding, and charges its resources and assigned ports.
    /// `gang_ports` are the static ports of its gang.
    fn assume_task(
        &mut self,
        context: &BindContext<'_>,
        task: &CachedTask,
        chosen: &ChosenAgent,
        gang_ports: &Ranges,
    ) {
        let account = self.allocator.accounts.ledger.account(&chosen.agent);
        let offers = chosen
            .displaced
            .iter()
            .filter_map(|key| self.allocator.offers.get(key));
        let without_offers = TrackedOffer::account_without(account, offers);
        let account = without_offers.as_ref().unwrap_or(account);
        let avoided = gang_ports.union(&self.cache.awaited_ports(&chosen.agent));
        let amount = account.resolve_request(&chosen.source, &task.shape, &avoided);
        let target = ChargeTarget {
            framework: context.framework.key.clone(),
            pool: Some(context.pool.name.clone()),
            agent: chosen.agent.clone(),
            source: chosen.source.clone(),
        };
        self.allocator.pending_bindings.assume(
            &mut self.allocator.accounts,
            task,
            target,
            amount,
            chosen.displaced.clone(),
            self.now,
        );
    }
}

/// Returns the static ports of these tasks. The server never assigns them as dynamic ports.
fn static_ports<'a>(tasks: impl IntoIterator<Item = &'a Arc<CachedTask>>) -> Ranges {
    let none = Ranges::default();
    tasks.into_iter().fold(none, |all, task| {
        let shape = &task.shape;
        if shape.ports.fixed.is_empty() && shape.resources.ports().is_empty() {
            return all;
        }
        all.union(&shape.ports.fixed).union(shape.resources.ports())
    })
}
