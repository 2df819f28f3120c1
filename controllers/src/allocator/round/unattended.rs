//! Offers to a framework that has no scheduler. A successor without a Lease shows itself by responding
//! to an offer, so there is one in each pool. It has only what nobody else takes, and is rescinded as soon as
//! somebody may want it.

use super::AllocationRound;
use crate::allocator::externals::OfferRecipient;

impl AllocationRound<'_> {
    /// Makes an offer, unless the framework has one in this pool.
    pub(super) fn grant_unattended(&mut self, to: &OfferRecipient) {
        let offers = self.allocator.offers();
        let has_offer = offers
            .for_framework(&to.framework.key)
            .any(|offer| offer.pool == to.pool && offer.may_be_accepted());
        if has_offer || self.grant(to, false) {
            // The next offer may be of any agent, and not only of one that frees capacity.
            let externals = &mut self.allocator.externals;
            externals.mark_withheld(to);
            externals.mark_exhausted(to, &self.allocator.accounts.ledger);
        }
    }
}
