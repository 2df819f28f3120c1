//! The idle offers that a framework may take if it has had no offer, and when further offers become idle or unused.

use std::cmp::Reverse;

use stoa_manifests::resources::{CPUS, Resources};

use super::PreemptionContext;
use super::offer_victims::{OFFERS_MAX, OLDEST_MAX};
use crate::model::{CachedFramework, ObjectKey};
use crate::placement::may_offer;
use crate::queue::{ClassDemand, SchedulingUnit, TaskClass};
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferState, TrackedOffer};

/// Returns when the class may next take an offer that it may not take now.
pub(super) fn next_to_take(
    context: &PreemptionContext<'_>,
    framework: &ObjectKey,
    class: &TaskClass,
) -> Option<UnixMillis> {
    let PreemptionContext {
        cache,
        offers,
        demands,
        now,
        ..
    } = *context;
    let is_known = context.queue.demand(framework, class) != ClassDemand::Placeholders;
    let oldest = offers
        .by_expiry()
        .take(if is_known { OLDEST_MAX } else { 0 });
    let is_new = demands.awaits_first_offer(offers, framework);
    let held = offers.by_expiry().take(if is_new { OFFERS_MAX } else { 0 });
    let times = oldest.map(TrackedOffer::unused_at);
    let times = times.chain(held.map(|offer| demands.idle_at(cache, offer)));
    times.filter(|at| now < *at).min()
}

/// Returns the idle offers that the framework may take, if it has had no offer.
pub(super) fn idle_offers<'a>(
    context: &PreemptionContext<'a>,
    framework: &CachedFramework,
) -> Vec<&'a TrackedOffer> {
    let PreemptionContext {
        cache,
        offers,
        demands,
        now,
        ..
    } = *context;
    // A scheduler that chooses agents asks for no offers.
    let pool = cache
        .scheduling_pool(framework)
        .filter(|_| framework.wants_grants());
    let Some(pool) = pool.filter(|_| demands.awaits_first_offer(offers, &framework.key)) else {
        return Vec::new();
    };
    let idle = offers.by_expiry().filter(|offer| {
        let agent = cache.agents.get(&offer.target.agent);
        offer.phase == OfferState::Open
            && demands.idle_at(cache, offer) <= now
            && agent.is_some_and(|agent| may_offer(framework, pool, agent, now))
    });
    idle.take(OLDEST_MAX).collect()
}

/// For the guess of a framework that has had no offer, returns the parts of it that idle offers cover, the
/// largest first. Any offer is better than none.
pub(super) fn idle_guesses(
    context: &PreemptionContext<'_>,
    framework: &CachedFramework,
    unit: &SchedulingUnit,
) -> Vec<SchedulingUnit> {
    let Some(guess) = unit.tasks.first().filter(|task| task.is_guess) else {
        return Vec::new();
    };
    if context.demands.was_offered(&framework.key) {
        return Vec::new();
    }
    let offers = idle_offers(context, framework).into_iter();
    let mut sizes: Vec<Resources> = offers
        .map(|offer| Resources::min(&guess.shape.resources, &offer.charged))
        .filter(|size| !size.get(CPUS).is_zero())
        .collect();
    sizes.sort_by_key(|size| Reverse(size.get(CPUS)));
    sizes.dedup();
    let units = sizes.into_iter();
    units
        .map(|size| SchedulingUnit::single(&unit.class, &guess.with_request(size)))
        .collect()
}
