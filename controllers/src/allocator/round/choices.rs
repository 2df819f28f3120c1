//! Leaves the pending tasks of a scheduler that chooses agents to it, as long as it can find them capacity.
//!
//! Such a class is [`ClassDemand::Choosable`], and gets no offers. It waits for capacity like any other once it
//! fits nowhere, or others would take the capacity first. Its turn then comes as an offer, because that keeps the
//! capacity until the scheduler has responded.

use stoa_manifests::resources::Resources;

use super::AllocationRound;
use super::binding::{BindContext, BindFailure, PlacementCause};
use crate::model::{CachedFramework, ObjectKey, sum_scalars};
use crate::queue::{ClassDemand, SchedulingQueue, TaskClass};

impl AllocationRound<'_> {
    /// Makes the choosable classes wait for capacity that their scheduler could not get by a choice.
    pub(super) fn check_choosable(&mut self) {
        let unchecked = std::mem::take(&mut self.queue.unchecked_choosers);
        // Another framework's new tasks may compete since the last check, and this round would serve them first.
        let mut choosers = unchecked.clone();
        if !unchecked.is_empty() || self.queue.active_frameworks().next().is_some() {
            choosers.append(&mut self.queue.choosers);
        }
        if choosers.is_empty() {
            return;
        }
        let totals = self.queue.startable_totals();
        let totals = Vec::from_iter(totals.map(|(key, total)| (key.clone(), total)));

        for key in &choosers {
            let Some(framework) = self.cache.frameworks.get(key) else {
                continue;
            };
            let competes = self.competes(key, &totals);
            let classes = Vec::from_iter(self.queue.pending_classes(key).into_iter().cloned());
            for class in &classes {
                let ClassDemand::Choosable(count) = self.queue.demand(key, class) else {
                    continue;
                };
                if competes || unchecked.contains(key) && !self.first_fits_now(framework, class) {
                    self.change_demand(key, class, ClassDemand::Units(count));
                } else {
                    self.queue.choosers.insert(key.clone());
                }
            }
        }
    }

    /// Whether a placed unit whose scheduler has declined an earlier turn needs none now: the scheduler has
    /// declined this agent too, or can still choose it later.
    pub(super) fn skips_turn(&self, context: &BindContext<'_>) -> bool {
        let key = &context.framework.key;
        let demand = self.queue.demand(key, &context.unit.class);
        if !matches!(demand, ClassDemand::Declined { .. }) {
            return false;
        }
        let allocator = &self.allocator;
        let tasks = context.unit.tasks.iter();
        let mut bindings = tasks.filter_map(|task| allocator.pending_bindings.get(&task.key));
        !self.has_rivals(key)
            || bindings.all(|binding| {
                let agent = &binding.target.agent;
                allocator.demands.has_declined_agent(key, agent, self.now)
            })
    }

    /// Undoes the placement of a unit that has waited, if nobody else could take its capacity. Its scheduler
    /// then needs no offer. Returns whether it did.
    pub(super) fn leave_to_choice(&mut self, context: &BindContext<'_>) -> bool {
        let key = &context.framework.key;
        if !context.framework.demand.chooses_agents
            || context.unit.requests_offer()
            || context.cause != PlacementCause::Order
            || self.has_rivals(key)
        {
            return false;
        }
        self.roll_back(context);
        let class = &context.unit.class;
        let count = self.queue.demand(key, class).count();
        self.change_demand(key, class, ClassDemand::Choosable(count));
        true
    }

    /// Whether others can start tasks too, and the idle capacity does not suffice for all. Whoever acted
    /// first would then take more than its share.
    fn competes(&self, framework: &ObjectKey, totals: &[(ObjectKey, Resources)]) -> bool {
        let has_others = totals
            .iter()
            .any(|(other, total)| other != framework && !total.is_zero());
        if !has_others {
            return false;
        }
        let ledger = self.allocator.ledger();
        let idle = sum_scalars([ledger.free(), ledger.offered()]);
        !idle.contains(&sum_scalars(totals.iter().map(|(_, total)| total)))
    }

    /// Whether free capacity may go to others, or be held for starved work.
    fn has_rivals(&self, framework: &ObjectKey) -> bool {
        let mut externals = self.allocator.externals.frameworks().iter();
        self.queue.has_others(framework)
            || !self.allocator.holds.starvation().units().is_empty()
            || externals.any(|key| {
                let other = self.cache.frameworks.get(key);
                other.is_some_and(|other| other.wants_grants() && other.can_receive_offers())
            })
    }

    /// Whether the class's first unit would be bound now, if its scheduler chose the right agents.
    fn first_fits_now(&mut self, framework: &CachedFramework, class: &TaskClass) -> bool {
        let first = self
            .queue
            .all_units(self.cache, &framework.key, class)
            .next();
        let Some(unit) = &first else {
            return false;
        };
        let shares = self.allocator.shares();
        let total = self.allocator.ledger().total();
        let pools = SchedulingQueue::candidate_pools(self.cache, shares, total, framework, unit);
        pools.iter().any(|pool| {
            let mut fits = false;
            let trial = |round: &mut Self, context: &mut BindContext<'_>| {
                context.is_trial = true;
                round.place_around_holds(context)?;
                round.roll_back(context);
                fits = true;
                // Report a failure, so that `place_in_pool` offers nothing.
                Err(BindFailure::Capacity)
            };
            _ = self.place_in_pool(framework, pool, unit, None, trial);
            fits
        })
    }

    fn change_demand(&mut self, framework: &ObjectKey, class: &TaskClass, demand: ClassDemand) {
        self.queue.set_demand(framework, class, demand);
        self.allocator.demands.has_changed_queue = true;
        self.allocator.demands.invalidate(framework);
    }
}
