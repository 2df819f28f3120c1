//! Chooses between an agent's reservations and its unreserved resources, and applies what is held there.

use std::borrow::Cow;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::{PlacementObstacle, PlacementRequest};
use crate::evict::reservable_at_start;
use crate::ledger::{AgentAccount, Booking, ResourceSource, SoftHoldOwner, is_within};
use crate::model::{CachedReservation, ObjectKey, ReservationHold, ReservedParts, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// Checks that the agent has the Reservation that the request needs, if it names one. An accept may create
/// that Reservation, so offers have their own check.
pub(super) fn check_required(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Result<(), PlacementObstacle> {
    let Some(key) = request.required_reservation() else {
        return Ok(());
    };
    let held = account.holds().get(&key);
    if request.offered.is_some() || held.is_some_and(|held| request.may_use_hold(&key, held)) {
        Ok(())
    } else {
        Err(PlacementObstacle::OutsideReservation(key))
    }
}

/// Returns the reservation whose resources the request takes, or `None` for the unreserved ones.
pub(super) fn find(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Result<ResourceSource, PlacementObstacle> {
    if let Some(parts) = &request.accepted_parts {
        return find_accepted(account, request, parts);
    }
    let usable = |is_own: bool| {
        // A task uses its own reservation before those that others could use.
        let kept = account.holds().iter();
        let kept = kept.filter(|(_, held)| held.task.is_some());
        let open = account.holds().iter();
        let open = open.filter(|(_, held)| held.task.is_none());
        let holds = kept.chain(open).filter(move |(key, held)| {
            request.owns_hold(held) == is_own && request.may_use_hold(key, held)
        });
        holds.map(|(key, _)| Some(key.clone()))
    };
    let required = request.required_reservation();
    let unreserved = required.is_none().then_some(None);
    let mut held = None;
    for source in usable(true).chain(unreserved).chain(usable(false)) {
        let free = account.available_for(&source, request.ports);
        if request.fits(&free) {
            match check_holds(account, request, &source, &free) {
                Err(obstacle) => held = Some(obstacle),
                Ok(()) => return Ok(source),
            }
        }
    }
    if let Some(source) = usable(true).find(|source| fits_with_unreserved(account, request, source))
    {
        return Ok(source);
    }
    if let Some(obstacle) = held {
        return Err(obstacle);
    }
    if let Some(reservation) = required {
        return Err(PlacementObstacle::ReservationFull(reservation));
    }
    // If the request would fit without other pools' reservations, report one of those reservations
    // as the obstacle.
    let others = account
        .holds()
        .iter()
        .find(|(key, held)| !request.may_use_hold(key, held));
    if let Some((reservation, held)) = others
        && request.fits(&account.uncharged())
    {
        return Err(barred(request, reservation, Some(held)));
    }
    Err(PlacementObstacle::Insufficient)
}

/// Returns why the request may not use a reservation. One that an accept creates has no hold yet.
pub(super) fn barred(
    request: &PlacementRequest<'_>,
    key: &ObjectKey,
    held: Option<&ReservationHold>,
) -> PlacementObstacle {
    let is_refused = !request.may_use_reservation(key, None);
    match held {
        Some(held) if !is_refused || !request.owns_hold(held) => {
            PlacementObstacle::Reserved(key.clone(), held.pool.clone())
        }
        Some(_) | None => request.required_reservation().map_or(
            PlacementObstacle::RefusedReservation,
            PlacementObstacle::OutsideReservation,
        ),
    }
}

/// Checks the sources that a Mesos framework has named for its waiting launches. Returns one of the
/// reservations, if there are any, so that limits do not count their resources twice.
fn find_accepted(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    parts: &ReservedParts,
) -> Result<ResourceSource, PlacementObstacle> {
    let mut free = account.free(&None).into_owned();
    let mut source = None;
    // A reservation that has ended has left its resources unreserved.
    for (key, part) in parts
        .iter()
        .filter(|(key, _)| account.holds().contains_key(*key))
    {
        source = Some(key.clone());
        if !account.free(&source).contains(part) {
            return Err(PlacementObstacle::Insufficient);
        }
        free = free.saturating_add(part);
    }
    if !request.fits(&free) {
        return Err(PlacementObstacle::Insufficient);
    }
    check_holds(account, request, &None, &free)?;
    Ok(source)
}

/// Whether the request fits in the reservation, if the kinds of resource that it lacks are taken from the
/// unreserved ones. A reservation of GPUs would be of no use otherwise.
fn fits_with_unreserved(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    source: &ResourceSource,
) -> bool {
    let Some(reservation) = source else {
        return false;
    };
    let unreserved = (request.bypass).leave(account, request.pool, &account.free(&None));
    let beyond = account.beyond_reservation(reservation, &unreserved);
    let free = account
        .available_for(source, request.ports)
        .saturating_add(&beyond);
    request.fits(&free) && check_holds(account, request, source, &free).is_ok()
}

/// Checks that a request which uses a reservation could be evicted in time for the booking that needs its
/// resources next. Until that last grace period the reservation admits any task.
pub(super) fn check_next_booking(
    cache: &ObjectCache,
    (agent, account): (&str, &AgentAccount),
    request: &PlacementRequest<'_>,
    source: &ResourceSource,
    now: UnixMillis,
) -> Result<(), PlacementObstacle> {
    // The next reservation can have its hold before the expired one is deleted.
    let own = source.as_ref().and_then(|key| cache.reservations.get(key));
    if own.is_some_and(|reservation| reservation.has_expired(now)) {
        return Err(PlacementObstacle::Insufficient);
    }
    if account.bookings().is_empty() {
        return Ok(());
    }
    let Some(stops_at) = request.bypass.stops_at else {
        return Ok(());
    };
    // A task that starts just in time would be evicted at once.
    let until = Some(stops_at.saturating_add(Span::from_ms(1)));
    let booked = account.booked(until);
    if Resources::min(
        &booked.saturating_sub(&account.free(&None)),
        request.resources,
    )
    .is_zero()
    {
        return Ok(());
    }
    let held = sum_scalars(account.holds().values().map(|hold| &hold.resources));
    let wanted = held.saturating_add(&booked);
    let framework = request.framework.map(|framework| &framework.key);
    let loses_to = |current: &CachedReservation, booking: &Booking| {
        let all_fit = reservable_at_start(cache, (agent, account), booking).contains(&wanted);
        let is_displaced = current.starts_at.is_none() && (!all_fit || current.exclusive);
        let next = cache.reservations.get(&booking.reservation);
        let hands_over = next.is_some_and(|next| {
            next.serves(request.pool, framework)
                && request.may_use_reservation(&next.key, cache.kept_for(next))
                && next.resources.contains(&current.resources)
        });
        (current.has_expired(booking.period.start) || is_displaced) && !hands_over
    };
    // An offer may have resources of any reservation that its framework can use.
    let used = account.holds().iter().filter(|(key, held)| {
        source.as_ref() == Some(*key)
            || request.offered.is_some() && request.may_use_hold(key, held)
    });
    for current in used.filter_map(|(key, _)| cache.reservations.get(key)) {
        if let Some(next) = account
            .bookings_before(until)
            .find(|booking| loses_to(current, booking))
        {
            return Err(PlacementObstacle::Booked(
                next.reservation.clone(),
                next.period.start,
            ));
        }
    }
    Ok(())
}

/// Checks that soft holds and bookings leave enough of the source's `free` resources for the request.
/// Within a reservation, only starved tasks that may use it hold capacity.
pub(super) fn check_holds(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    source: &ResourceSource,
    free: &Resources,
) -> Result<(), PlacementObstacle> {
    let mut left = Cow::Borrowed(free);
    if source.is_none() && !account.bookings().is_empty() {
        let leaves_at = account.leaves_with_nominees(request.bypass.leaves_at);
        left = Cow::Owned(left.saturating_sub(&account.booked(leaves_at)));
        let is_short = !request.fits(&left);
        let mut bookings = account.bookings_before(leaves_at);
        if let Some(first) = bookings.find(|booking| is_short || booking.exclusive) {
            let reservation = first.reservation.clone();
            return Err(PlacementObstacle::Booked(reservation, first.period.start));
        }
    }
    let reservation = source.as_ref().and_then(|key| account.holds().get(key));
    let holds = account.soft_holds().iter().filter(|hold| {
        let is_starved = matches!(hold.owner, SoftHoldOwner::Starved(_));
        request.bypass.respects(hold, request.pool)
            && reservation.is_none_or(|held| {
                is_starved && held.task.is_none() && is_within(&hold.pool, &held.pool)
            })
    });
    for hold in holds {
        left = Cow::Owned(left.saturating_sub(&hold.needed_now()));
        if !request.fits(&left) {
            return Err(PlacementObstacle::Held(hold.owner.clone()));
        }
    }
    Ok(())
}
