//! Lets the built-in scheduler place a task as if offers were free. Its binding is assumed at once, and is
//! sent when the offers in its way have been rescinded.
//!
//! | an offer gives way to a task | if |
//! |---|---|
//! | that fits nowhere else | it is unused or its framework is served later, and nothing suggests that it will be accepted |
//! | that would go to a more loaded agent | capacity is not scarce, and nothing suggests that it will be accepted |
//! | that would lose a preference | capacity is not scarce |
//!
//! The preemptor handles the remaining cases (`preempt/offer_victims.rs`).

use std::cell::{Cell, LazyCell};
use std::collections::BTreeSet;

use manifests::kinds::Scheduler;

use super::AllocationRound;
use super::binding::{BindContext, PlacementCause};
use crate::ledger::{AgentAccount, ResourceSource};
use crate::model::{ObjectKey, ObjectName};
use crate::placement::{PlacementRequest, ScoredAgent, choose, choose_without_offers};
use crate::tracked_offers::TrackedOffer;

/// What a task must gain for an offer to give way: the rows of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DisplacementCost {
    /// The offer counts as free capacity.
    Nothing,
    /// It gives way if the task gets a less loaded agent.
    Load,
    /// It gives way only if the task gets an agent that it prefers.
    Preference,
}

/// Where a request goes.
pub(super) struct ChosenAgent {
    pub agent: ObjectName,
    pub source: ResourceSource,
    /// The offers that must be rescinded first.
    pub displaced: Vec<ObjectKey>,
}

impl From<(ObjectName, ResourceSource)> for ChosenAgent {
    fn from((agent, source): (ObjectName, ResourceSource)) -> Self {
        Self {
            agent,
            source,
            displaced: Vec::new(),
        }
    }
}

impl AllocationRound<'_> {
    /// Returns the best agent for the request.
    pub(super) fn choose_agent(
        &self,
        context: &BindContext<'_>,
        request: &PlacementRequest<'_>,
        among: Option<&BTreeSet<ObjectName>>,
    ) -> Option<ChosenAgent> {
        let ledger = self.allocator.ledger();
        if !self.may_displace(context) {
            return choose(self.cache, ledger, request, among, self.now).map(Into::into);
        }

        // `search` finds the best agent as if all offers up to a cost were free.
        let highest_cost_seen = Cell::new(DisplacementCost::Nothing);
        let search = |max: DisplacementCost, among| {
            let without = |agent: &ObjectName| {
                let costed = self.costed_offers(context, agent);
                let costed = costed
                    .inspect(|(cost, _)| highest_cost_seen.set(highest_cost_seen.get().max(*cost)));
                let offers = costed
                    .filter(|(cost, _)| *cost <= max)
                    .map(|(_, offer)| offer);
                TrackedOffer::account_without(ledger.account(agent), offers)
            };
            let found =
                choose_without_offers(self.cache, ledger, request, among, &without, self.now);
            Some((max, found?))
        };

        // The task must fit without any offer that has a cost. Those give way only to improve a
        // placement.
        let mut best = search(DisplacementCost::Nothing, among)?;

        // `among` was only a quick test of whether the task fits now. The best agent may be
        // another one.
        if among.is_some() {
            best = search(DisplacementCost::Nothing, None)?;
        }

        // With plenty of capacity, a framework that loses an offer soon gets another. So let
        // costlier offers give way too, the costliest only if the task then misses fewer
        // preferences.
        let is_scarce = self.is_scarce(context);
        if highest_cost_seen.get() > DisplacementCost::Nothing && !is_scarce {
            best = search(DisplacementCost::Load, None).unwrap_or(best);
            let preferred = search(DisplacementCost::Preference, None);
            best = preferred
                .filter(|(_, scored)| scored.penalty < best.1.penalty)
                .unwrap_or(best);
        }

        let (
            max,
            ScoredAgent {
                agent,
                source,
                displaces_offers,
                ..
            },
        ) = best;
        let costed = self
            .costed_offers(context, &agent)
            .filter(|(cost, _)| displaces_offers && *cost <= max);
        let offers = Vec::from_iter(costed.map(|(_, offer)| offer));
        // An offer that is being rescinded is still charged to its framework, which distorts the
        // DRF order. If capacity is scarce, wait until the charge is released. Otherwise this task
        // could take resources that the other framework should get first.
        if is_scarce && offers.iter().any(|offer| offer.is_withdrawn()) {
            return None;
        }
        let displaced = offers.iter().map(|offer| offer.key.clone()).collect();
        Some(ChosenAgent {
            agent,
            source,
            displaced,
        })
    }

    /// Returns the agent's account without the offers that give way to the unit anyway, if it has any.
    pub(super) fn account_for(
        &self,
        context: &BindContext<'_>,
        agent: &ObjectName,
    ) -> Option<AgentAccount> {
        if !self.may_displace(context) {
            return None;
        }
        let costed = self.costed_offers(context, agent);
        let free = costed.filter(|(cost, _)| *cost == DisplacementCost::Nothing);
        TrackedOffer::account_without(
            self.allocator.accounts.ledger.account(agent),
            free.map(|(_, offer)| offer),
        )
    }

    /// Whether the unit consists of built-in tasks that are placed in DRF order. Only those
    /// displace offers.
    fn may_displace(&self, context: &BindContext<'_>) -> bool {
        !self.allocator.offers().is_empty()
            && context.cause == PlacementCause::Order
            && context.framework.scheduler == Scheduler::Builtin
            && !context.framework.is_reservation()
    }

    /// Whether the framework's queued units could take more than half of a resource that is free or
    /// on offer. A framework that loses an offer may then get no other.
    fn is_scarce(&self, context: &BindContext<'_>) -> bool {
        let ledger = self.allocator.ledger();
        let units = self
            .queue
            .task_count(&context.framework.key)
            .div_ceil(context.unit.tasks.len());
        context.total.scalars().any(|(name, each)| {
            let idle = ledger.free().get(name).as_u128() + ledger.offered().get(name).as_u128();
            units > 1 && 2 * each.as_u128() * units as u128 > idle
        })
    }

    /// Returns the agent's offers that may give way.
    fn costed_offers<'s>(
        &'s self,
        context: &'s BindContext<'s>,
        agent: &'s ObjectName,
    ) -> impl Iterator<Item = (DisplacementCost, &'s TrackedOffer)> {
        let allocator = &*self.allocator;
        let BindContext {
            framework,
            pool,
            unit,
            ..
        } = context;
        let contender = LazyCell::new(|| {
            self.queue
                .contender(&allocator.accounts.shares, &framework.key, &pool.name, unit)
        });
        let offers = allocator.offers.on_agent(agent);

        // An offer with an allowed accept may commit at any moment, so it never gives way.
        let open = offers.filter(|offer| offer.may_be_accepted() && !offer.is_reviewed);
        open.filter_map(move |offer| {
            let theirs = &offer.target.framework;
            let is_served_later = || {
                let theirs = allocator.accounts.offer_contender(theirs, &offer.pool);
                allocator
                    .accounts
                    .shares
                    .precedence(&contender, &theirs)
                    .is_some()
            };
            let cost = if offer.is_withdrawn() {
                DisplacementCost::Nothing
            } else if offer.is_protected_at(self.now) {
                // The offer was made for a waiting task. It stays if capacity was freed for it, or
                // if the agent is contended. Otherwise a slow scheduler would lose it again and
                // again.
                let is_kept = !offer.fitting.is_empty() && allocator.contention.is_contended(agent);
                if is_kept || offer.was_freed {
                    return None;
                }
                DisplacementCost::Preference
            } else if offer.unused_at() <= self.now {
                // The framework has not responded for seconds, and probably has no use for it.
                DisplacementCost::Nothing
            } else if allocator.demands.has_launched(theirs) {
                // The framework does launch tasks, so a fresh offer is likely to be accepted.
                DisplacementCost::Preference
            } else if !offer.is_draft && is_served_later() {
                // In DRF order, the task would have got these resources first.
                DisplacementCost::Nothing
            } else {
                DisplacementCost::Load
            };
            Some((cost, offer))
        })
    }

    /// Queues the bindings of a placed unit, or else rescinds the offers that they wait for.
    pub(super) fn send_bindings(&mut self, context: &BindContext<'_>) {
        let allocator = &mut *self.allocator;
        let tasks = &context.unit.tasks;
        let displaced = allocator.pending_bindings.defer_if_displacing(tasks);
        if displaced.is_empty() {
            for binding in tasks
                .iter()
                .filter_map(|task| allocator.pending_bindings.get(&task.key))
            {
                allocator
                    .contention
                    .record_binding(&binding.target.agent, self.now);
            }
            self.writes
                .push(allocator.pending_bindings.binding_write(tasks));
            return;
        }

        let offers = displaced.iter().filter_map(|key| allocator.offers.get(key));
        for agent in BTreeSet::from_iter(
            offers
                .filter(|offer| !offer.is_withdrawn())
                .map(|offer| &offer.target.agent),
        ) {
            allocator.contention.record_displacement(agent, self.now);
        }
        self.writes.extend(allocator.rescind_all(displaced));
    }
}
