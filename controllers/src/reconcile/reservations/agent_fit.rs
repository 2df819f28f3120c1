//! Checks whether one agent can hold a reservation, and gives the reason if it cannot.

use std::sync::Arc;

use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::resources::{ResourceShortfall, Resources};

use super::nested::ReservationOrigin;
use super::obstacle::ReservationObstacle;
use crate::demand::{reservation_hold, reservation_owner};
use crate::evict::restarts_elsewhere;
use crate::ledger::{AgentAccount, Ledger, is_within};
use crate::model::{CachedAgent, CachedReservation, CachedTask, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::HoldBypass;
use crate::preempt::is_nomination;
use crate::select::is_critical_daemon;

/// Why a chosen agent does not satisfy the reservation's current spec.
pub(super) enum ReservationShortfall {
    /// Waiting will not make the agent satisfy the spec.
    Permanent(ReservationObstacle),
    /// The agent is unreachable. Its tasks may still use the reservation.
    Unreachable,
    /// Other tasks on the agent block the reservation until they end.
    Temporary(ReservationObstacle),
}

/// Checks whether a chosen agent satisfies the reservation's current spec.
pub(super) fn check_chosen(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
    origin: &ReservationOrigin<'_>,
    agent: &CachedAgent,
) -> Result<(), ReservationShortfall> {
    match agent.phase {
        AgentPhase::Ready => {}
        // A registering agent may not have reported its capacity yet.
        AgentPhase::Registering => return Ok(()),
        AgentPhase::Unreachable => return Err(ReservationShortfall::Unreachable),
    }
    check_attributes(reservation, agent).map_err(ReservationShortfall::Permanent)?;
    origin
        .check_parent(cache, reservation, &agent.name)
        .map_err(ReservationShortfall::Permanent)?;
    let Some(account) = ledger.get(&agent.name) else {
        return Ok(());
    };
    fits(
        &reservation.resources,
        account.total(),
        ReservationObstacle::TooSmall,
    )
    .map_err(ReservationShortfall::Permanent)?;
    if reservation.exclusive {
        check_exclusive(cache, account, reservation, &agent.name)
            .map_err(ReservationShortfall::Temporary)?;
    }
    fits(
        &reservation.resources,
        &reservable(cache, account, reservation, &agent.name),
        ReservationObstacle::Insufficient,
    )
    .map_err(ReservationShortfall::Temporary)?;
    Ok(())
}

/// Checks that the agent can take any reservation.
pub(super) fn check_usable(agent: &CachedAgent) -> Result<(), ReservationObstacle> {
    if agent.phase != AgentPhase::Ready || agent.meta.deleting || agent.ends_at().is_some() {
        return Err(ReservationObstacle::NotReady);
    }
    if agent.unschedulable {
        return Err(ReservationObstacle::Cordoned);
    }
    if agent.has_disk_pressure() {
        return Err(ReservationObstacle::DiskPressure);
    }
    if agent.cannot_start_runs() {
        return Err(ReservationObstacle::NotReady);
    }
    if agent.is_borrowed() {
        return Err(ReservationObstacle::Borrowed);
    }
    Ok(())
}

/// Checks whether an agent that has not been chosen yet can hold the reservation.
pub(super) fn check_candidate(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
    origin: &ReservationOrigin<'_>,
    agent: &CachedAgent,
) -> Result<(), ReservationObstacle> {
    check_usable(agent)?;
    // Its group is about to remove it.
    if agent.member.is_some() && !ledger.account(&agent.name).is_open() {
        return Err(ReservationObstacle::NotReady);
    }
    check_attributes(reservation, agent)?;
    origin.check_parent(cache, reservation, &agent.name)?;
    let account = ledger
        .get(&agent.name)
        .ok_or(ReservationObstacle::NotReady)?;
    // The allocator may have kept capacity for the reservation, in its turn.
    let own = reservation_hold(&reservation_owner(&reservation.key));
    let without_own = account
        .holds()
        .contains_key(&own)
        .then(|| account.with_hold(&own, None));
    let account = without_own.as_ref().unwrap_or(account);
    // Even one of the same pool would drive an exclusive reservation to another agent, and then follow it.
    let pool = if reservation.takes_new_resources() {
        ""
    } else {
        &reservation.pool
    };
    if let Some((other, _)) = account.excluding_reservation(pool) {
        return Err(ReservationObstacle::HeldExclusively(other.clone()));
    }
    if reservation.exclusive {
        check_exclusive(cache, account, reservation, &agent.name)?;
        let settled = account.with_only(cache.tasks_on(&agent.name).map(Arc::as_ref));
        if account.total_charged() != settled.total_charged() {
            return Err(ReservationObstacle::Offered);
        }
    }
    let source = origin.parent().map(|parent| parent.key.clone());
    let capacity = if reservation.mesos.is_empty() {
        account.free(&source).into_owned()
    } else {
        reservable(cache, account, reservation, &agent.name)
    };
    fits(
        &reservation.resources,
        &capacity,
        ReservationObstacle::Insufficient,
    )?;
    let wanted = if reservation.exclusive {
        &capacity
    } else {
        &reservation.resources
    };
    let leaves_at = reservation.expires_at;
    if let Some(first) = account.bookings_before(leaves_at).next()
        && source.is_none()
        && !(capacity.saturating_sub(&account.booked(leaves_at))).contains(wanted)
    {
        let other = first.reservation.clone();
        return Err(ReservationObstacle::Booked(other, first.period));
    }
    if without_own.is_some() || source.is_some() || !reservation.mesos.is_empty() {
        return Ok(());
    }
    let bypass = HoldBypass {
        leaves_at,
        ..HoldBypass::default()
    };
    let left = bypass.leave(account, &reservation.pool, &capacity);
    left.contains(wanted)
        .then_some(())
        .ok_or(ReservationObstacle::Held)
}

/// Returns the most that the reservation can hold on the agent. As in Mesos, a reservation of the
/// Mesos API takes offered resources too, and the allocator rescinds those offers.
fn reservable(
    cache: &ObjectCache,
    account: &AgentAccount,
    reservation: &CachedReservation,
    agent: &str,
) -> Resources {
    if reservation.starts_at.is_some() {
        // It was booked first. A nomination will get the capacity of its victims.
        let nominations = account.holds().keys().filter(|key| is_nomination(key));
        let without = nominations.fold(account.clone(), |left, key| left.with_hold(key, None));
        return without.reservable(&reservation.key);
    }
    if reservation.mesos.is_empty() {
        return account.reservable(&reservation.key);
    }
    let mut settled = account.with_only(cache.tasks_on(agent).map(Arc::as_ref));
    if reservation.refines_static() {
        for (key, held) in account.holds().iter() {
            if key.namespace.is_empty() && is_within(&reservation.pool, &held.pool) {
                settled = settled.with_hold(key, None);
            }
        }
    }
    settled.reservable(&reservation.key)
}

pub(super) fn fits(
    wanted: &Resources,
    capacity: &Resources,
    obstacle: fn(ResourceShortfall) -> ReservationObstacle,
) -> Result<(), ReservationObstacle> {
    let shortfalls = wanted.fits_in(capacity).err().unwrap_or_default();
    shortfalls
        .into_iter()
        .next()
        .map_or(Ok(()), |short| Err(obstacle(short)))
}

/// Checks the required attributes. As in constraints, `agent` means the agent's name.
pub(super) fn check_attributes(
    reservation: &CachedReservation,
    agent: &CachedAgent,
) -> Result<(), ReservationObstacle> {
    let has = |name: &str| match name {
        "agent" => Some(&*agent.name),
        name => agent.attributes.get(name).map(String::as_str),
    };
    let mut wanted = reservation.attributes.iter();
    match wanted.find(|(name, value)| has(name) != Some(value.as_str())) {
        Some((name, value)) => Err(ReservationObstacle::Attribute(name.clone(), value.clone())),
        None => Ok(()),
    }
}

/// Returns the tasks on the agent that are outside the reservation's pool, except critical daemons.
pub(super) fn foreign_tasks<'a>(
    cache: &'a ObjectCache,
    reservation: &'a CachedReservation,
    agent: &str,
) -> impl Iterator<Item = &'a Arc<CachedTask>> + use<'a> {
    let tasks: Vec<&Arc<CachedTask>> = cache.tasks_on(agent).collect();
    let tasks = tasks.into_iter();
    tasks.filter(move |task| is_foreign(cache, reservation, task))
}

/// Whether the task is outside the reservation's pool, and no critical daemon.
pub(super) fn is_foreign(
    cache: &ObjectCache,
    reservation: &CachedReservation,
    task: &CachedTask,
) -> bool {
    let pool = cache.charged_pool(task);
    pool.is_none_or(|pool| !is_within(pool, &reservation.pool)) && !is_critical_daemon(&task.shape)
}

/// Checks that the agent has no tasks from outside the reservation's pool, and no other
/// reservations.
fn check_exclusive(
    cache: &ObjectCache,
    account: &AgentAccount,
    reservation: &CachedReservation,
    agent: &str,
) -> Result<(), ReservationObstacle> {
    if let Some(task) = foreign_tasks(cache, reservation, agent).next() {
        return Err(ReservationObstacle::ForeignTask(task.key.clone()));
    }
    check_no_other_reservation(account, reservation)
}

/// Checks that the agent has no other reservation except this one's parent.
fn check_no_other_reservation(
    account: &AgentAccount,
    reservation: &CachedReservation,
) -> Result<(), ReservationObstacle> {
    // One with a start was booked before any nomination.
    let holds = account.holds().iter();
    let mut holds = holds.filter(|(key, _)| reservation.starts_at.is_none() || !is_nomination(key));
    let other = holds
        .find(|(key, _)| **key != reservation.key && Some(*key) != reservation.parent.as_ref());
    match other {
        Some((other, _)) => Err(ReservationObstacle::Shared(other.clone())),
        None => Ok(()),
    }
}

/// Returns the number of tasks that must be evicted for exclusive use of the agent. Returns `None`
/// if any of them cannot restart elsewhere, or if the freed capacity would still be too small.
pub(super) fn evictions_needed(
    cache: &ObjectCache,
    ledger: &Ledger,
    reservation: &CachedReservation,
    agent: &ObjectName,
) -> Option<usize> {
    let account = ledger.get(agent)?;
    check_no_other_reservation(account, reservation).ok()?;
    let mut count = 0;
    let mut freed = account.uncharged();
    for task in foreign_tasks(cache, reservation, agent) {
        if !restarts_elsewhere(task) {
            return None;
        }
        count += 1;
        freed = freed.saturating_add(task.charged_resources());
    }
    freed.contains(&reservation.resources).then_some(count)
}
