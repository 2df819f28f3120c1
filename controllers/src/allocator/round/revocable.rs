//! Allocates revocable CPUs: those that an agent's tasks have requested and leave idle.
//!
//! The ledger has them as a resource of their own. A task or offer gets them instead of ordinary
//! CPUs, and its other resources are charged as usual.

use stoa_manifests::resources::{CPUS, MEM, Milli, REVOCABLE_CPUS, Resources};

use super::AllocationRound;
use super::grant::slice_ports;
use crate::allocator::externals::OfferRecipient;
use crate::model::{CachedAgent, CachedFramework, ObjectName, ReservedParts, is_offerable};
use crate::placement::HoldBypass;
use crate::queue::SchedulingUnit;
use crate::tracked_offers::TrackedOffer;
use crate::tracked_offers::size::cap_to_total;

impl AllocationRound<'_> {
    /// Returns the unit with requests for revocable CPUs, if it may be bound to those in this pool. Other
    /// tasks of external frameworks get revocable offers instead.
    pub(super) fn on_revocable_cpus(
        &self,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
        pool: &ObjectName,
    ) -> Option<SchedulingUnit> {
        if !self.allocator.ledger().has_revocable() || !unit.is_bound_directly(framework) {
            return None;
        }
        unit.on_revocable_cpus(self.cache.pools.get(pool)?)
    }

    /// Adds resources of the agent to an offer, first with the kind of CPUs of which more are free. A
    /// framework has offers of one kind on an agent, because it cannot accept both together.
    pub(super) fn grant_either(
        &mut self,
        to: &OfferRecipient,
        agent: &CachedAgent,
        regular: impl FnOnce(&mut Self) -> bool,
    ) -> bool {
        let free = self
            .allocator
            .accounts
            .ledger
            .account(&agent.name)
            .free(&None);
        let prefers_revocable = free.get(REVOCABLE_CPUS) > free.get(CPUS);
        let is_own = |offer: &&TrackedOffer| {
            offer.may_be_accepted() && offer.target.framework == to.framework.key
        };
        let existing = self.allocator.offers.on_agent(&agent.name).find(is_own);
        match existing.map(|offer| offer.resources.has_revocable()) {
            // A revocable offer is made in one piece, and does not grow.
            Some(true) => false,
            Some(false) => regular(self),
            None if prefers_revocable => self.grant_revocable(to, agent) || regular(self),
            None => regular(self) || self.grant_revocable(to, agent),
        }
    }

    /// Offers the agent's revocable CPUs, if the framework or its pool has opted in. Returns
    /// whether it did.
    fn grant_revocable(&mut self, to: &OfferRecipient, agent: &CachedAgent) -> bool {
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        let account = ledger.account(&agent.name);
        let requirements = &to.framework.demand.requirements;
        let has_opted_in = || {
            requirements.revocable
                || self
                    .cache
                    .pools
                    .get(&to.pool)
                    .is_some_and(|pool| pool.is_revocable)
        };
        if !account.free(&None).has_revocable()
            || !has_opted_in()
            || !account.is_open()
            || account.excluding_reservation(&to.pool).is_some()
        {
            return false;
        }

        // The offer's memory and other resources are ordinary ones, so holds, limits and
        // guarantees apply to them.
        let mut amount = HoldBypass::NONE.leave(account, &to.pool, &account.free(&None));
        amount.set(CPUS, Milli::ZERO);
        amount.set_ports(slice_ports(account.total(), &amount));
        let amount = shares.clamp_to_limits(ledger, &to.pool, None, &amount);
        let amount = shares.clamp_to_guarantees(&to.pool, ledger.free(), &amount);

        // The framework states its demand and minimum in plain CPUs, so compare in those.
        let shown = cap_to_total(
            self.allocator.offers(),
            &to.framework,
            &amount.into_regular(),
        );
        if [CPUS, MEM].iter().any(|name| shown.get(name).is_zero())
            || !is_offerable(&shown, requirements.minimums(&to.pool))
        {
            self.allocator.externals.mark_withheld(to);
            return false;
        }

        let amount = shown.into_revocable();
        let target = to.charge_target(&agent.name, None);
        let Some(amount) = self.undeclined_size(to, &target, &amount, &Resources::default(), false)
        else {
            return false;
        };
        let key = self.ensure_draft(to, &target);
        self.extend_draft(&key, &amount, &ReservedParts::new());
        true
    }
}
