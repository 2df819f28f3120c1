//! Tells preemption what external frameworks have done with their offers.
//!
//! A framework that has had no offer may take an *idle* one, whatever `offerTimeout` its holder has set
//! (`preempt/offer_victims.rs`). Silence proves nothing, so a scheduler gets more time only if something shows
//! that it will respond: tasks were evicted for the offer, its pending tasks fit the offer and it is alive, or
//! it has never launched a task much sooner.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::DemandSource;
use stoa_manifests::kinds::framework::SCHEDULER_LEASE_PREFIX;

use super::{Demands, OwnerDemand};
use crate::model::{ObjectKey, ObjectKeyExt};
use crate::object_cache::ObjectCache;
use crate::preempt::ExternalDemands;
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, PROTECTED_FOR, TrackedOffer};

/// Every scheduler gets this long. The rest of 5 s is for rescinding the offer and making the next.
const IDLE_AFTER: Span = Span::from_ms(4_500);

impl ExternalDemands for Demands {
    fn is_outdated(&self, framework: &ObjectKey) -> bool {
        self.outdated.contains(framework)
    }

    fn only_declines(&self, framework: &ObjectKey) -> bool {
        Self::only_declines(self, framework)
    }

    fn is_unwanted(&self, agent: &str, unit: &SchedulingUnit, now: UnixMillis) -> bool {
        let mut unchosen = unit.tasks.iter().filter(|task| task.choice.is_none());
        unchosen.any(|task| {
            let demand = self.entries.get(&task.framework);
            demand.is_some_and(|demand| demand.history.is_unwanted(agent, task, now))
        })
    }

    fn awaits_first_offer(&self, offers: &OfferIndex, framework: &ObjectKey) -> bool {
        let is_new = |demand: &OwnerDemand| {
            demand.history.offer_count <= u32::from(demand.source == Some(DemandSource::Agent))
        };
        framework.placeholder_owner().is_none()
            && self.entries.get(framework).is_some_and(is_new)
            && !offers
                .for_framework(framework)
                .any(TrackedOffer::may_be_accepted)
    }

    fn was_offered(&self, framework: &ObjectKey) -> bool {
        let demand = self.entries.get(framework);
        demand.is_some_and(|demand| demand.history.offer_count > 0)
    }

    fn idle_at(&self, cache: &ObjectCache, offer: &TrackedOffer) -> UnixMillis {
        let holder = &offer.target.framework;
        let demand = self.entries.get(holder);
        let quickest = demand.and_then(|demand| demand.history.quickest_accept);
        let is_alive = || quickest.is_some() || holds_lease(cache, holder);
        let time = if offer.was_freed || !offer.fitting.is_empty() && is_alive() {
            PROTECTED_FOR
        } else {
            let usual = quickest.map_or(Span::ZERO, |took| took.saturating_mul(2));
            usual.clamp(IDLE_AFTER, PROTECTED_FOR)
        };
        offer.created_at + time
    }
}

/// A scheduler renews its Lease only while it makes rounds.
fn holds_lease(cache: &ObjectCache, key: &ObjectKey) -> bool {
    let name = format!("{SCHEDULER_LEASE_PREFIX}{}", key.name);
    let lease = cache.leases.get(&key.sibling(&name));
    let holder = lease.and_then(|lease| lease.object.spec.as_ref()?.holder_identity.as_ref());
    let framework = cache.frameworks.get(key);
    holder.is_some_and(|holder| !holder.is_empty())
        && framework.is_some_and(|framework| !framework.has_dead_scheduler())
}
