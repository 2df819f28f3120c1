//! Backfill: short tasks use capacity that is held for a starved unit or booked by a reservation. The
//! terms of such a run record that, so that it can be evicted if it is in the way.

use std::collections::{BTreeMap, BTreeSet};

use super::AllocationRound;
use super::binding::{BindContext, PlacementCause};
use crate::ledger::{SoftHold, SoftHoldOwner};
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName, sum_scalars};
use crate::placement::HoldBypass;
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;

/// The number of tasks behind the first of a class that are considered for backfill.
const DEPTH_MAX: usize = 100;

impl AllocationRound<'_> {
    /// Returns the framework's next unit. Behind a unit with a known start, the shortest goes first
    /// (Tsafrir, Etsion and Feitelson, 2007). A unit that has waited very long keeps its turn.
    pub(super) fn next_unit_of(&mut self, framework: &ObjectKey) -> Option<SchedulingUnit> {
        let next = self.queue.next_unit(self.cache, framework)?;
        let Some(starved) = self.allocator.holds.starvation().unit_of(framework) else {
            return Some(next);
        };

        let is_backfilling = starved.start.is_some()
            && self.now.saturating_since(next.wait_start()) < starved.long_wait
            && self
                .queue
                .is_ahead(framework, &starved.unit.class, &next.class);
        if is_backfilling && let Some(shortest) = self.queue.shortest_unit(self.cache, framework) {
            return Some(shortest);
        }
        Some(next)
    }

    /// Tries the tasks of the same class that would be gone sooner than `first`, which did not fit.
    /// Returns whether one was placed.
    pub(super) fn place_shorter(
        &mut self,
        framework: &CachedFramework,
        first: &SchedulingUnit,
        among: Option<&BTreeSet<ObjectName>>,
    ) -> bool {
        if !self.allocator.allows_backfill() {
            return false;
        }
        let length = |unit: &SchedulingUnit| unit.tasks.first()?.run_duration();
        let Some(mut shortest) = length(first) else {
            return false;
        };

        // Tasks of a class request the same, so one can fit only if it is shorter than all that
        // failed before it.
        let later = self
            .queue
            .peek_units(self.cache, &framework.key, &first.class);
        let mut shorter = Vec::new();
        for unit in later.skip(1).take(DEPTH_MAX) {
            if let Some(run_duration) = length(&unit)
                && run_duration < shortest
            {
                shortest = run_duration;
                shorter.push(unit);
            }
        }
        shorter
            .iter()
            .any(|unit| self.place_in_any_pool(framework, unit, among).is_ok())
    }

    /// Records the terms in the pending bindings of a unit that has just been placed.
    pub(super) fn record_terms(&mut self, context: &BindContext<'_>) {
        let backfill_until = self.backfill_until(context);
        let peers = self.hosts_by_rank(context.unit);
        let has_other_agent = self.has_other_agent(context);
        for task in &context.unit.tasks {
            let mut terms = self.cache.run_terms(context.pool, task, backfill_until);
            terms.peers.clone_from(&peers);
            terms.has_other_agent = has_other_agent;
            self.allocator.pending_bindings.set_terms(&task.key, terms);
        }
    }

    /// Returns the hosts of the placed tasks that have a rank.
    fn hosts_by_rank(&self, unit: &SchedulingUnit) -> Vec<String> {
        let ranked = unit.tasks.iter().filter_map(|task| {
            let rank = task.pod.as_ref()?.rank?;
            let agent = &self.allocator.pending_bindings.get(&task.key)?.target.agent;
            // One host need not resolve the name of another.
            let agent = self.cache.agents.get(agent)?;
            Some((rank, agent.ip.as_ref().unwrap_or(&agent.hostname).clone()))
        });
        BTreeMap::from_iter(ranked).into_values().collect()
    }

    /// Returns when the capacity that the placed unit has taken is needed, or `None` if it could stay.
    pub(super) fn backfill_until(&self, context: &BindContext<'_>) -> Option<UnixMillis> {
        let starvation = self.allocator.holds.starvation();
        let shares = self.allocator.shares();
        if !self.allocator.allows_backfill() {
            return None;
        }
        let pool = context.pool;
        let unit = context.unit;

        // The unit may go before some starved units anyway. Using their holds is not backfill, and
        // sets no deadline.
        let by_right = match context.cause {
            PlacementCause::Order => {
                starvation.bypass((self.cache, shares, self.queue), pool, unit, self.now)
            }
            PlacementCause::Nomination | PlacementCause::Preemption => context.bypass.clone(),
        };
        let bypass = HoldBypass {
            delays_by: context.bypass.delays_by,
            starved: [by_right.starved, context.bypass.starved.clone()].concat(),
            ..HoldBypass::default()
        };
        let tasks = unit.tasks.iter();
        let on_agents = tasks.filter_map(|task| self.needed_on_agent(task, &bypass));
        on_agents.chain(context.limit_needed_at).min()
    }

    /// Returns the first time at which a hold or booking lacks what the placed task has taken.
    fn needed_on_agent(&self, task: &CachedTask, bypass: &HoldBypass) -> Option<UnixMillis> {
        let binding = self.allocator.pending_bindings.get(&task.key)?;
        let account = self
            .allocator
            .accounts
            .ledger
            .account(&binding.target.agent);
        let holds = account.soft_holds().iter().filter(|hold| {
            matches!(&hold.owner, SoftHoldOwner::Starved(unit) if !bypass.starved.contains(unit))
        });

        // Bookings are for unreserved capacity, so a task inside a reservation takes nothing from
        // them.
        let bookings: &[_] = if binding.target.source.is_none() {
            account.bookings()
        } else {
            &[]
        };
        let booked = (!bookings.is_empty()).then(|| account.booked(None));
        let held = Vec::from_iter(holds.clone().map(SoftHold::needed_now));
        let needed = sum_scalars(held.iter().chain(&booked));

        // The task is already charged. If the rest still covers the holds and bookings in every
        // resource that it uses, it may stay.
        let lacking = needed.saturating_sub(&account.free(&binding.target.source));
        let mut taken = binding.amount.scalars();
        let is_in_the_way = taken.any(|(name, _)| !lacking.get(name).is_zero());
        if !is_in_the_way {
            return None;
        }

        let times = holds.filter_map(|hold| {
            bypass.may_stay_until(hold.backfill_until, hold.backfill_duration, self.now)
        });
        let times = times.chain(bookings.iter().map(|booking| booking.period.start));
        times.min()
    }
}
