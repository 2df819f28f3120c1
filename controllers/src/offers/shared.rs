//! Shared offers: several frameworks see one Offer, and the first acceptance wins.
//!
//! They share only within a pool, so limits, guarantees and reservations hold whichever of them accepts. The offer is
//! charged once, to the framework whose turn it was, until its tasks are seen.

use super::{Allocator, Entry};
use crate::model::{Framework, Key};
use crate::world::World;

/// Other frameworks that one offer names at most. The more compete for an offer, the more acceptances are in vain.
const SHARERS_MAX: usize = 16;

impl Allocator {
    /// The other frameworks that may accept an offer which is about to be published.
    pub(super) fn sharers_of(&self, world: &World, offer: &Entry, now_ms: u64) -> Vec<Key> {
        let own = &offer.place.framework;
        let agent = world.agents.get(&offer.place.agent);
        let Some(agent) = agent.filter(|_| self.sharers.contains(own)) else {
            return Vec::new();
        };
        let wants = |other: &Framework| {
            let addressee = (other.key.clone(), offer.pool.clone(), agent.name.clone());
            !other.meta.deleting
                && other.open_pools().any(|pool| *pool == offer.pool)
                && other.fancies(agent, &offer.pool)
                && offer.resources.contains(&other.appetite.terms.minimum)
                && !self.filters.blocks(&addressee, &offer.resources, now_ms)
        };
        // The names after its own come first, so that each framework is among the first of some others.
        let is_neighbour = |other: &&Key| other.namespace == own.namespace;
        let later = self.sharers.range(own..).skip(1).take_while(is_neighbour);
        let earlier = self.sharers.range(&own.sibling("")..own);
        let others = later.chain(earlier);
        let others =
            others.filter(|other| world.frameworks.get(*other).is_some_and(|of| wants(of)));
        others.take(SHARERS_MAX).cloned().collect()
    }

    /// The offers of other frameworks that name this one.
    pub(super) fn shared_with(&self, framework: &Key) -> Vec<Key> {
        let offers = self.book.iter();
        let shared = offers.filter(|offer| offer.shared_with.contains(framework));
        shared.map(|offer| offer.key.clone()).collect()
    }
}
