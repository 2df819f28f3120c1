//! `Displacer`: which offers give way to a task that the allocator binds.
//!
//! | an offer gives way to a task | if |
//! |---|---|
//! | that fits nowhere else | it is unused or its framework is served later, and nothing suggests that it will be accepted |
//! | that would go to a more loaded agent | capacity is not scarce, and nothing suggests that it will be accepted |
//! | that would lose a preference | capacity is not scarce |
//! | whose scheduler has chosen the agent | capacity is not scarce, and would not be if it were shared with a task that waits, or that the offer is likely to start |
//!
//! A decliner's offer stays while an external framework that is served before the task waits for it.
//! The preemptor handles the remaining cases (`preempt/offer_victims.rs`).

use std::cell::OnceCell;

use stoa_manifests::resources::Resources;

use super::Allocator;
use crate::fairness::Contender;
use crate::model::{ObjectKey, ObjectName, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::queue::{SchedulingQueue, SchedulingUnit};
use crate::tracked_offers::TrackedOffer;

/// Maximum number of waiting frameworks that are examined for a choice.
const WAITING_MAX: usize = 32;

/// What a task must gain for an offer to give way: the rows of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DisplacementCost {
    /// The offer counts as free capacity.
    Nothing,
    /// It gives way if the task gets a less loaded agent.
    Load,
    /// It gives way only if the task gets an agent that it prefers.
    Preference,
}

/// A queued unit that looks for capacity in one pool.
pub(crate) struct Displacer<'a> {
    cache: &'a ObjectCache,
    allocator: &'a Allocator,
    queue: &'a SchedulingQueue,
    framework: &'a ObjectKey,
    pool: &'a ObjectName,
    unit: &'a SchedulingUnit,
    contender: OnceCell<Contender>,
}

impl<'a> Displacer<'a> {
    pub(crate) const fn new(
        (cache, allocator, queue): (&'a ObjectCache, &'a Allocator, &'a SchedulingQueue),
        framework: &'a ObjectKey,
        pool: &'a ObjectName,
        unit: &'a SchedulingUnit,
    ) -> Self {
        Self {
            cache,
            allocator,
            queue,
            framework,
            pool,
            unit,
            contender: OnceCell::new(),
        }
    }

    /// Whether the framework's queued units could take more than half of a resource that is free or
    /// on offer. A framework that loses an offer may then get no other.
    pub(crate) fn is_scarce(&self) -> bool {
        let ledger = self.allocator.ledger();
        let units = self
            .queue
            .task_count(self.framework)
            .div_ceil(self.unit.tasks.len());
        self.unit.total().scalars().any(|(name, each)| {
            let idle = ledger.free().get(name).as_u128() + ledger.offered().get(name).as_u128();
            units > 1 && 2 * each.as_u128() * units as u128 > idle
        })
    }

    /// Returns the highest cost of the offers that a chosen task takes. Unlike a built-in one, it may fit nowhere
    /// else. It would then overtake the frameworks that want those resources, unless there is plenty for both.
    pub(crate) fn max_cost_for_choice(&self) -> DisplacementCost {
        if self.is_scarce() {
            return DisplacementCost::Nothing;
        }
        let ledger = self.allocator.ledger();
        let idle = sum_scalars([ledger.free(), ledger.offered()]);
        let own = self.unit.total();
        let competes = |theirs: &Resources| {
            let both = sum_scalars([&own, theirs]);
            idle.contains(theirs) && !idle.contains(&both.saturating_add(&both))
        };
        let others = self.queue.frameworks().filter(|key| *key != self.framework);
        let has_waiting_rival = others.take(WAITING_MAX).any(|key| {
            // The placeholders of a framework that has launched nothing are a guess.
            let has_placeholders = self.allocator.demands.has_launched(key);
            self.queue
                .has_blocked_request(key, has_placeholders, &competes)
        });
        if has_waiting_rival {
            DisplacementCost::Nothing
        } else if competes(&own) {
            // A framework that is likely to accept its offer does not wait, but may launch a task like this one.
            DisplacementCost::Load
        } else {
            DisplacementCost::Preference
        }
    }

    /// Returns the agent's offers that give way at this cost or a lower one.
    pub(crate) fn offers_up_to<'s>(
        &'s self,
        agent: &'s ObjectName,
        max: DisplacementCost,
    ) -> impl Iterator<Item = &'s TrackedOffer> {
        let costed = self.costed_offers(agent);
        costed.filter_map(move |(cost, offer)| (cost <= max).then_some(offer))
    }

    /// Returns the agent's offers that may give way.
    pub(crate) fn costed_offers<'s>(
        &'s self,
        agent: &'s ObjectName,
    ) -> impl Iterator<Item = (DisplacementCost, &'s TrackedOffer)> {
        let offers = self.allocator.offers.on_agent(agent);
        offers.filter_map(|offer| Some((self.cost(offer)?, offer)))
    }

    /// Returns `None` if the offer does not give way.
    fn cost(&self, offer: &TrackedOffer) -> Option<DisplacementCost> {
        let allocator = self.allocator;
        let theirs = &offer.target.framework;

        // An offer with an allowed accept may commit at any moment, so it never gives way.
        if !offer.may_be_accepted() || offer.is_reviewed {
            return None;
        }
        if offer.is_withdrawn() {
            return Some(DisplacementCost::Nothing);
        }

        // A scheduler may choose what it could accept. But a victim must not return on the capacity
        // that it has left for a higher priority.
        if theirs == self.framework {
            let priority = self.unit.priority();
            let is_for_higher = offer
                .freed_for_priority
                .is_some_and(|freed_for| freed_for > priority);
            return (!is_for_higher).then_some(DisplacementCost::Nothing);
        }

        // The offer was made for a waiting task. It stays if capacity was freed for it, or if the
        // agent is contended. Otherwise a slow scheduler would lose it again and again.
        if offer.is_protected_at(allocator.now) {
            let is_contended = allocator.contention.is_contended(&offer.target.agent);
            let is_kept = offer.was_freed || is_contended && !offer.fitting.is_empty();
            return (!is_kept).then_some(DisplacementCost::Preference);
        }

        Some(if offer.unused_at() <= allocator.now {
            // The framework has not responded for seconds, and probably has no use for it.
            DisplacementCost::Nothing
        } else if allocator.demands.has_launched(theirs) {
            // The framework does launch tasks, so a fresh offer is likely to be accepted.
            DisplacementCost::Preference
        } else if !offer.is_draft && self.is_served_before(offer) && !self.is_awaited(offer) {
            // In DRF order, the task would have got these resources first.
            DisplacementCost::Nothing
        } else {
            DisplacementCost::Load
        })
    }

    fn contender(&self) -> &Contender {
        self.contender.get_or_init(|| {
            let shares = self.allocator.shares();
            self.queue
                .contender(shares, self.framework, self.pool, self.unit)
        })
    }

    fn is_served_before(&self, offer: &TrackedOffer) -> bool {
        let accounts = &self.allocator.accounts;
        let theirs = accounts.offer_contender(&offer.target.framework, &offer.pool);
        let precedence = accounts.shares.precedence(self.contender(), &theirs);
        precedence.is_some()
    }

    fn is_awaited(&self, offer: &TrackedOffer) -> bool {
        let allocator = self.allocator;
        allocator.demands.only_declines(&offer.target.framework)
            && self.queue.is_awaited_by_earlier(
                self.cache,
                allocator.shares(),
                self.contender(),
                &offer.resources,
            )
    }
}
