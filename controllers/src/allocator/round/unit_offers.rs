//! Serves the tasks and placeholders of external frameworks and reservations (`demand.rs`). A unit is placed
//! like a built-in one. Its capacity then becomes an offer, or is held for its reservation.
//!
//! A *placeholder* stands in the queue for work that has no Task object yet.

use std::collections::BTreeMap;

use stoa_manifests::kinds::Preemption;
use stoa_manifests::resources::Resources;

use super::AllocationRound;
use super::binding::{BindContext, BindFailure, PlacementCause};
use super::grant::slice_ports;
use crate::allocator::externals::OfferRecipient;
use crate::ledger::ChargeTarget;
use crate::model::{ObjectKey, ReservedParts, is_offerable};
use crate::tracked_offers::size::{cap_to_total, is_within_demand};

impl AllocationRound<'_> {
    /// Offers the framework what its next placeholder needs, on the agent that suits it best. This
    /// is done only if capacity is held for the placeholder, or if its size is known and queued
    /// units compete. Returns false otherwise, or if it does not fit. The caller then tries a
    /// grant.
    pub(super) fn offer_for_placeholder(
        &mut self,
        to: &OfferRecipient,
        is_contested: bool,
    ) -> bool {
        let key = &to.framework.key;
        let unit = match self.allocator.holds.starvation().unit_of(key) {
            Some(starved) => Some(starved.unit.clone()),
            None if is_contested && self.allocator.demands.known_size(key).is_some() => {
                self.queue.first_unit(self.cache, key)
            }
            None => None,
        };
        let Some(unit) = unit else {
            return false;
        };
        if !unit.is_placeholder() || self.unplaced.contains(&to.client_key()) {
            return false;
        }

        let is_placed = self
            .place_in_order(&to.framework, &to.pool, &unit, None)
            .is_ok();
        if !is_placed {
            self.unplaced.insert(to.client_key());
        }
        is_placed
    }

    /// Turns the pending binding of a reservation's placeholder into a hold.
    pub(super) fn hold_for_reservation(&mut self, context: &BindContext<'_>) {
        for (target, amount) in self.take_bindings(context) {
            let allocator = &mut *self.allocator;
            allocator.demands.hold_for(
                &target.framework,
                &mut allocator.accounts.ledger,
                &target.agent,
                amount,
            );
        }
    }

    /// Forgets the unit's pending bindings. Returns what they have taken from each agent and source.
    fn take_bindings(&mut self, context: &BindContext<'_>) -> BTreeMap<ChargeTarget, Resources> {
        let mut parts = BTreeMap::<ChargeTarget, Resources>::new();
        let tasks = context.unit.tasks.iter();
        for binding in tasks.filter_map(|task| {
            self.allocator
                .pending_bindings
                .forget(&mut self.allocator.accounts, &task.key)
        }) {
            let sum = parts.entry(binding.target).or_default();
            *sum = sum.saturating_add(&binding.amount);
        }
        parts
    }

    /// Turns the pending bindings of an external framework's unit into offers.
    pub(super) fn offer_for_unit(&mut self, context: &BindContext<'_>) -> Result<(), BindFailure> {
        let needed_at = self.backfill_until(context);
        let parts = self.take_bindings(context);
        let framework = self.cache.frameworks.get(&context.framework.key);
        let to = OfferRecipient {
            framework: framework.ok_or(BindFailure::Quota)?.clone(),
            pool: context.pool.name.clone(),
        };
        // The framework may take part in the round only for the tasks whose agents it has chosen.
        if !to
            .framework
            .unsuppressed_pools()
            .any(|pool| *pool == to.pool)
        {
            return Err(BindFailure::Quota);
        }
        // A launch that creates objects may need more than its task does.
        let is_guessed =
            context.unit.requests_offer() || context.unit.tasks.iter().any(|task| task.is_guess);
        let is_in_order = context.cause == PlacementCause::Order;

        // Make no offer that is below the framework's minimum, was declined, or would end in
        // another dropped launch. A nomination ignores decline filters, because its capacity was
        // already freed for this unit.
        let is_unwanted = |(target, amount): (&ChargeTarget, &Resources)| {
            !is_offerable(
                &self.with_ports(target, amount),
                to.framework.demand.requirements.minimums(&to.pool),
            ) || is_in_order && self.is_declined(&to, target, amount)
                || self.would_drop_launch(&to, &target.agent)
        };
        if !is_within_demand(self.allocator.offers(), &to.framework, context.total)
            || context.unit.is_placeholder() && self.is_at_limit(&to.framework, &to.pool)
            || parts.iter().any(is_unwanted)
        {
            return Err(BindFailure::Capacity);
        }

        for (target, amount) in parts {
            let key = self.offer_part(&to, target, &amount);
            self.mark_for_unit(&key, context);
            self.allocator.offers.mark_held(&key, &amount, needed_at);
            if is_guessed {
                self.guessed.push((key, to.clone()));
            }
        }
        // As with a grant, it gets the rest of the agent unless queued units compete. Otherwise the
        // framework whose idle offer was rescinded for it could get that.
        let is_alone = (self.queue.active_frameworks()).all(|key| *key == to.framework.key);
        if context.unit.requests_offer() && is_alone {
            self.complete_guessed_offers();
        }
        Ok(())
    }

    /// Adds some free ports, because the scheduler may launch other tasks than expected.
    fn with_ports(&self, target: &ChargeTarget, amount: &Resources) -> Resources {
        let account = self.allocator.accounts.ledger.account(&target.agent);
        let free = slice_ports(account.total(), &account.free(&None));
        let free = free.difference(&self.cache.awaited_ports(&target.agent));
        let mut amount = amount.clone();
        amount.set_ports(amount.ports().union(&free));
        amount
    }

    /// Adds what the unit takes from one agent and source to a draft. Returns the draft's key.
    fn offer_part(
        &mut self,
        to: &OfferRecipient,
        mut target: ChargeTarget,
        amount: &Resources,
    ) -> ObjectKey {
        // A Mesos framework gets its reservations in one offer with the unreserved resources.
        let source = if to.framework.is_mesos {
            target.source.take()
        } else {
            None
        };
        let account = self.allocator.accounts.ledger.account(&target.agent);
        let reserved = source.map(|key| {
            let part = Resources::min(amount, &account.free(&Some(key.clone())));
            (key, part)
        });

        let key = self.ensure_draft(to, &target);
        let has_ports = self
            .allocator
            .offers
            .get(&key)
            .is_some_and(|offer| !offer.resources.ports().is_empty());
        let amount = if has_ports && !to.framework.is_mesos {
            amount.clone()
        } else {
            self.with_ports(&target, amount)
        };
        self.extend_draft(&key, &amount, &ReservedParts::from_iter(reserved));
        key
    }

    /// Records in the draft which unit it is for, and how firmly it resists being displaced.
    fn mark_for_unit(&mut self, key: &ObjectKey, context: &BindContext<'_>) {
        let BindContext { unit, cause, .. } = context;
        let allocator = &mut *self.allocator;
        let Some(offer) = allocator.offers.draft_mut(key) else {
            return;
        };
        let is_preempting = *cause == PlacementCause::Preemption;
        offer.was_freed |= is_preempting
            || allocator
                .holds
                .starvation()
                .unit_of(&context.framework.key)
                .is_some();

        // The offer is this unit's turn. Where others compete for the capacity, protect it, or
        // they would take it back before the scheduler can respond.
        offer.is_protected |= offer.was_freed
            || unit.is_placeholder()
            || self.is_contested
            || allocator.contention.is_contended(&offer.target.agent);
        if unit.is_placeholder() {
            return;
        }

        offer.fitting.push(unit.class.clone());

        // The victims may belong to the same framework. Record the priority, so that the launch
        // check keeps them from returning on this offer.
        if is_preempting && context.pool.preemption == Preemption::LowerPriority {
            offer.freed_for_priority = Some(unit.priority());
        }
    }

    /// Adds what is left on their agents to the offers that were made for a guessed size. The true
    /// size may need more, or other resources.
    pub(super) fn complete_guessed_offers(&mut self) {
        let guessed: Vec<(ObjectKey, OfferRecipient)> = std::mem::take(&mut self.guessed);
        for (key, to) in guessed {
            let offer = self.allocator.offers.get(&key);
            let Some((target, base)) =
                offer.map(|offer| (offer.target.clone(), offer.resources.clone()))
            else {
                continue;
            };
            let more: Resources = self.allowed_amount(&to, &target, &base).unwrap_or_default();
            let more = cap_to_total(self.allocator.offers(), &to.framework, &more);
            let more = self.usable_part(&to, &target, more);
            self.allocator.offers.mark_booked(
                &self.allocator.accounts.ledger,
                &key,
                &target,
                &more,
            );
            self.extend_draft(&key, &more, &ReservedParts::new());
        }
    }
}
