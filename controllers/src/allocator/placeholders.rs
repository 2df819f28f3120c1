//! Serves placeholders (`demand.rs`). One is placed like a task. Its capacity then becomes an offer,
//! or is held for its reservation.

use manifests::resources::Resources;

use super::binding::{BindFailure, PlacementCause};
use super::grant::slice_ports;
use super::round::{AllocationRound, OfferRecipient};

use crate::model::{CachedFramework, ObjectKey, ObjectName, ReservedParts};
use crate::queue::SchedulingUnit;

use crate::tracked_offers::size::{cap_to_total, is_offerable, is_within_demand};

impl AllocationRound<'_> {
    /// Offers the framework what its next placeholder needs, on the agent that suits it best.
    /// Returns false if it does not fit, or if an ordinary offer does as well: when no capacity is
    /// held for it, and either nothing competes for the rest of the agent or its size is a guess.
    pub(super) fn offer_for_placeholder(
        &mut self,
        to: &OfferRecipient,
        is_contested: bool,
    ) -> bool {
        let key = &to.framework.key;
        let unit = match self.allocator.starvation.unit_of(key) {
            Some(starved) => Some(starved.unit.clone()),
            None if is_contested && self.allocator.demands.known_size(key).is_some() => {
                self.queue.first_unit(self.cache, key)
            }
            None => None,
        };
        let unit = unit.filter(|_| !self.unplaced.contains(&to.client_key()));
        unit.is_some_and(|unit| {
            let is_placed = self
                .place_in_order(&to.framework, &to.pool, &unit, None)
                .is_ok();
            self.unplaced.extend((!is_placed).then(|| to.client_key()));
            is_placed
        })
    }

    /// Turns the pending binding of a placeholder into an offer or a hold.
    pub(super) fn serve_placeholder(
        &mut self,
        framework: &CachedFramework,
        pool: &ObjectName,
        unit: &SchedulingUnit,
        cause: PlacementCause,
    ) -> Result<(), BindFailure> {
        let binding = unit
            .tasks
            .first()
            .and_then(|task| self.allocator.forget_binding(&task.key));
        let (mut target, amount) = binding
            .map(|own| (own.target, own.amount))
            .ok_or(BindFailure::Quota)?;
        let allocator = &mut *self.allocator;
        if framework.is_reservation() {
            allocator.demands.hold_for(
                &framework.key,
                &mut allocator.ledger,
                &target.agent,
                amount,
            );
            return Ok(());
        }
        let framework = self
            .cache
            .frameworks
            .get(&framework.key)
            .ok_or(BindFailure::Quota)?;
        let to = OfferRecipient {
            framework: framework.clone(),
            pool: pool.clone(),
        };
        let mut amount = amount.without_ports();
        // A Mesos framework gets its reservations in one offer with the unreserved resources.
        let source = target.source.take_if(|_| framework.is_mesos);
        let reserved: ReservedParts = source
            .map(|key| (key, amount.clone()))
            .into_iter()
            .collect();
        let account = allocator.ledger.account(&target.agent);
        amount.set_ports(slice_ports(account.total(), &account.free(&None)));
        let was_freed = cause == PlacementCause::Preemption
            || allocator.starvation.unit_of(&framework.key).is_some();
        let is_guessed = unit.tasks.iter().any(|task| task.is_guess);
        if !is_within_demand(&allocator.offers, framework, &amount)
            || !is_offerable(&amount, framework.demand.requirements.minimums(pool))
            || cause == PlacementCause::Order && self.is_declined(&to, &target.agent, &amount)
        {
            return Err(BindFailure::Capacity);
        }
        let key = self.ensure_draft(&to, &target);
        self.extend_draft(&key, &amount, &reserved);
        if let Some(offer) = self.allocator.offers.get_mut(&key) {
            offer.is_protected = true;
            offer.was_freed |= was_freed;
        }
        self.guessed.extend(is_guessed.then_some((key, to)));
        Ok(())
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
            let more = cap_to_total(&self.allocator.offers, &to.framework, &more);
            self.extend_draft(&key, &more, &ReservedParts::new());
        }
    }
}
