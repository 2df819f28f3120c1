//! Shared offers: several frameworks see one Offer, and the first to accept it wins.
//!
//! Offers are shared only within a pool, so limits, guarantees and reservations hold whichever
//! framework accepts. The offer is charged once, to the framework it was made to, until its tasks
//! are observed.

use super::ExternalFrameworks;
use crate::allocator::offers::DeclineFilters;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::placement::may_offer;
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// Maximum number of other frameworks per offer. More competitors cause more failed acceptances.
const SHARERS_MAX: usize = 16;

impl ExternalFrameworks {
    /// Returns the other frameworks that may accept an offer that is about to be published.
    pub(crate) fn sharers_of(
        &self,
        ledger: &Ledger,
        filters: &DeclineFilters,
        cache: &ObjectCache,
        offer: &TrackedOffer,
        now: UnixMillis,
    ) -> Vec<ObjectKey> {
        let recipient = &offer.target.framework;
        if !self.sharers.contains(recipient) {
            return Vec::new();
        }
        let Some(agent) = cache.agents.get(&offer.target.agent) else {
            return Vec::new();
        };
        let source = &offer.target.source;
        let held = source
            .as_ref()
            .and_then(|key| ledger.account(&agent.name).holds().get_key_value(key));

        // Share the offer only with a framework that could have been made the same offer itself.
        let wants = |other: &CachedFramework| {
            let filter_key = (other.key.clone(), offer.pool.clone(), agent.name.clone());
            !other.meta.deleting
                && held.is_none_or(|hold| cache.may_offer_hold(hold, other, &offer.pool))
                && other.unsuppressed_pools().any(|pool| *pool == offer.pool)
                && cache
                    .pools
                    .get(&offer.pool)
                    .is_some_and(|pool| may_offer(other, pool, agent, now))
                && other
                    .demand
                    .requirements
                    .minimums(&offer.pool)
                    .iter()
                    .any(|minimum| offer.resources.contains(minimum))
                && !filters.blocks_from(&filter_key, source, &offer.resources, now)
        };
        // Start after the name of the framework that the offer is made to, and wrap around. The
        // list is capped, so this gives every framework a chance to be included.
        let is_neighbour = |other: &&ObjectKey| other.namespace == recipient.namespace;
        let later = self
            .sharers
            .range(recipient..)
            .skip(1)
            .take_while(is_neighbour);
        let earlier = self.sharers.range(&recipient.sibling("")..recipient);
        let others = later.chain(earlier);
        let others = others.filter(|other| {
            cache
                .frameworks
                .get(*other)
                .is_some_and(|framework| wants(framework))
        });
        others.take(SHARERS_MAX).cloned().collect()
    }
}
