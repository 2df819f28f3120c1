//! Keeps the ledger's holds and bookings in step with the reservations.
//!
//! A *hold* is capacity that a reservation has now. A *booking* is capacity that it gets at its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::resources::Resources;

use super::accounts::Accounts;
use super::offers::OfferTracker;
use crate::ledger::{Booking, is_within};
use crate::model::{CachedReservation, CachedTask, ObjectKey, ObjectName, ReservationHold};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::preempt::is_nomination;
use crate::time::UnixMillis;

/// Handles a change of a reservation. Returns the offers to rescind.
pub(super) fn observe_reservation(
    accounts: &mut Accounts,
    offers: &mut OfferTracker,
    cache: &ObjectCache,
    delta: &ObjectDelta<CachedReservation>,
) -> Vec<ObjectKey> {
    let key = delta.latest().key.clone();
    let agents = |version: &Option<Arc<CachedReservation>>| -> BTreeSet<ObjectName> {
        version
            .iter()
            .flat_map(|reservation| &reservation.status.agents)
            .map(|agent| agent.as_str().into())
            .collect()
    };
    let before = agents(&delta.old);
    let after = agents(&delta.new);
    for agent in before.difference(&after) {
        accounts.ledger.set_hold(agent, &key, None);
    }
    if let Some(reservation) = &delta.new {
        for agent in &after {
            let held = cache.hold_on(reservation, agent);
            accounts.ledger.set_hold(agent, &key, Some(held));
        }
    }
    // A parent reservation does not hold the part that a nested one takes.
    let from = delta.versions().filter_map(|part| part.parent.as_ref());
    for outer in from.filter_map(|from| cache.reservations.get(from)) {
        for agent in before.union(&after).filter(|agent| outer.is_on(agent)) {
            let held = cache.hold_on(outer, agent);
            accounts.ledger.set_hold(agent, &outer.key, Some(held));
        }
    }
    accounts.mark_freed();

    let versions = delta.new.as_ref().zip(delta.old.as_ref());
    let is_narrowed = versions.is_some_and(|(new, old)| {
        !new.resources.contains(&old.resources) || (&new.task, new.lends) != (&old.task, old.lends)
    });
    let exclusive = delta
        .new
        .as_ref()
        .filter(|reservation| reservation.exclusive);
    let is_mesos = !delta.latest().mesos.is_empty();
    let is_changed =
        before != after || versions.is_none_or(|(new, old)| new.generation != old.generation);
    let mut outdated = update_bookings(accounts, offers, delta);
    if is_changed {
        for agent in before.union(&after) {
            update_static_reservations(accounts, cache, agent);
            outdated.extend(offers.on_conversion(&accounts.ledger, agent, is_mesos));
        }
    }

    // An offer from this reservation is wrong once that shrinks, changes its task or leaves the agent.
    // Any other offer is wrong if the agent now belongs exclusively to another pool.
    let touched = before.union(&after);
    let unwanted = touched
        .flat_map(|agent| offers.on_agent(agent))
        .filter(|offer| {
            let here = after.contains(&offer.target.agent);
            if offer.target.source.as_ref() == Some(&key) || offer.reserved.contains_key(&key) {
                return is_narrowed || !here;
            }
            here && exclusive.is_some_and(|reservation| !is_within(&offer.pool, &reservation.pool))
        });
    outdated.extend(unwanted.map(|offer| offer.key.clone()));

    for agent in after.difference(&before) {
        offers.clear_mesos_filters(cache, delta.latest(), agent);
    }

    // The reservation has gained an agent, which counts against its pool's limit. Earlier
    // offers may now exceed that.
    if !after.is_subset(&before) {
        outdated.extend(offers_beyond_limits(accounts, offers));
    }
    outdated
}

/// Updates the holds of a task's reservations when it begins or ends to wait for a run. Returns the offers to
/// rescind: whom they are for, or who should get them, has changed.
pub(super) fn observe_owner(
    accounts: &mut Accounts,
    offers: &OfferTracker,
    cache: &ObjectCache,
    delta: &ObjectDelta<CachedTask>,
) -> Vec<ObjectKey> {
    let [old, new] = [&delta.old, &delta.new].map(|version| {
        let task = version.as_deref()?;
        Some((task.awaits_run(), task.is_active(), task.shape.id))
    });
    if old == new {
        return Vec::new();
    }

    let mut outdated = Vec::new();
    for reservation in cache.reservations_of(&delta.latest().key) {
        let key = &reservation.key;
        for agent in reservation.status.agents.iter().map(ObjectName::from) {
            let held = cache.hold_on(reservation, &agent);
            let known = accounts.ledger.account(&agent).holds().get(key);
            let is_kept_alike = known.is_some_and(|known| known.task == held.task);
            let unwanted = offers.on_agent(&agent).filter(|offer| {
                let framework = cache.frameworks.get(&offer.target.framework);
                let is_wanted =
                    framework.is_some_and(|to| cache.may_offer_hold((key, &held), to, &offer.pool));
                // The accept that has launched the task may not have been observed yet.
                offer.reserved_parts().contains_key(key)
                    && !offer.is_reviewed
                    && !(is_kept_alike && is_wanted)
            });
            outdated.extend(unwanted.map(|offer| offer.key.clone()));
            accounts.ledger.set_hold(&agent, key, Some(held));
            accounts.ledger.mark_changed(&agent);
            accounts.mark_freed();
        }
    }
    outdated
}

/// Returns the offers of unreserved resources to pools that are above a limit, with what is
/// reserved for them. They were made before the ledger knew of the reservation.
fn offers_beyond_limits(
    accounts: &Accounts,
    offers: &OfferTracker,
) -> impl Iterator<Item = ObjectKey> {
    let beyond = offers.index().iter().filter(|offer| {
        let account = accounts.ledger.account(&offer.target.agent);
        let within = || {
            accounts.shares.within_limits_with_reserved(
                &accounts.ledger,
                &offer.pool,
                None,
                &offer.charged,
            )
        };
        account.reserved_for(&offer.target.source).is_none()
            && within().is_err_and(|excess| excess.used > excess.limit)
    });
    beyond.map(|offer| offer.key.clone())
}

/// Sets the reservation's bookings. An offer shows its agent's next booking as a maintenance
/// window, so this returns the offers on agents that have gained or lost the booking.
fn update_bookings(
    accounts: &mut Accounts,
    offers: &OfferTracker,
    delta: &ObjectDelta<CachedReservation>,
) -> Vec<ObjectKey> {
    let [before, after] = [&delta.old, &delta.new].map(|version| {
        let agents = version
            .iter()
            .flat_map(|reservation| reservation.booked_agents());
        agents.map(ObjectName::from).collect::<BTreeSet<_>>()
    });
    let key = &delta.latest().key;
    for agent in before.union(&after) {
        let booked = if after.contains(agent) {
            delta.new.as_deref()
        } else {
            None
        };
        accounts
            .ledger
            .set_booking(agent, key, booked.map(Booking::of));
    }
    let changed = before.symmetric_difference(&after);
    let offers = changed.flat_map(|agent| offers.on_agent(agent));
    offers.map(|offer| offer.key.clone()).collect()
}

/// Records the agent's static reservations as holds in the ledger, without what Mesos
/// reservations for a descendant pool have taken from them.
pub(super) fn update_static_reservations(
    accounts: &mut Accounts,
    cache: &ObjectCache,
    name: &ObjectName,
) {
    let configured = cache
        .agents
        .get(name)
        .into_iter()
        .flat_map(|agent| &agent.reserved);
    let mut left: BTreeMap<&ObjectName, Resources> = BTreeMap::new();
    for (pool, resources) in configured {
        left.insert(pool, resources.clone());
    }
    let holds = accounts.ledger.account(name).holds().keys();

    // A static reservation comes from the agent's configuration. It has no object, so its key
    // has no namespace.
    let is_static = |key: &&ObjectKey| key.namespace.is_empty() && !is_nomination(key);
    let mut stale: BTreeSet<ObjectKey> = holds.clone().filter(is_static).cloned().collect();
    let dynamic = holds.filter_map(|key| cache.reservations.get(key));

    // A Mesos reservation may *refine* a static one: it takes a part of it for a descendant pool.
    // Subtract that part from the nearest ancestor's reservation, which sorts last. Otherwise it
    // would be held twice.
    for part in dynamic.filter(|part| part.refines_static()) {
        let mut above = left.iter_mut().rev();
        let above = above.find(|(pool, _)| ***pool != part.pool && is_within(&part.pool, pool));
        if let Some((_, resources)) = above {
            *resources = resources.saturating_sub(&part.resources);
        }
    }

    for (pool, resources) in left {
        let key = ObjectKey::new("", &format!("{name}/{pool}"));
        stale.remove(&key);
        let held = ReservationHold {
            framework: None,
            task: None,
            pool: pool.clone(),
            resources,
            exclusive: false,
            nominee_leaves_at: UnixMillis::EPOCH,
        };
        accounts.ledger.set_hold(name, &key, Some(held));
    }
    for key in &stale {
        accounts.ledger.set_hold(name, key, None);
    }
}
