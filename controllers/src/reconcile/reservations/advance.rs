//! Reservations with a start (`spec.startsAt`), until that time.
//!
//! Such a reservation is *confirmed* once `count` agents are planned for it: on each, its resources fit
//! beside the other reservations of its period and the tasks that may still run then. Placement keeps
//! that true, because it lets only tasks that will be gone into booked capacity. So the planned agents
//! stay unless they fail. At the start, `choice.rs` takes them over.
//!
//! `fit.rs` checks one agent and `quota.rs` the pool. `earliest.rs` looks for a later time that fits.
//! `handover.rs` says which tasks move into the reservation, and `eviction.rs` which must go.
//! `extension.rs` grants a later end.

mod earliest;
pub(super) mod eviction;
pub(super) mod extension;
mod fit;
mod handover;
mod quota;

use stoa_manifests::kinds::{AgentPhase, PlannedAgent, ReservationStatus};

use self::fit::BookingFit;
pub(in crate::reconcile) use self::fit::displaced_start;
pub(super) use self::fit::displacing_booking;
use self::quota::{BookingQuota, beyond_limits};
use super::agent_fit::ReservationShortfall;
use super::choice::{ReservationChoice, candidates};
use super::obstacle::ReservationObstacle;
use super::report::{AdvanceReport, build_advance_status};
use crate::model::{BOOKING_LEAD, CachedReservation, ObjectName};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileContext;
use crate::time::UnixMillis;
use crate::txn;

/// Returns from when agent groups start the hosts that the reservation lacks, or `None` if there is no
/// group. A host may take its group's `startTimeout`.
pub(super) fn growth_at(
    cache: &ObjectCache,
    reservation: &CachedReservation,
) -> Option<UnixMillis> {
    let groups = cache.agent_groups.iter();
    let lead = groups
        .map(|group| group.object.spec.start_timeout())
        .max()?;
    Some(reservation.starts_at?.saturating_sub(lead))
}

/// Computes the status of a reservation that has yet to start. `choice` has no agents yet.
pub(super) fn compute_status(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    mut choice: ReservationChoice,
    now: UnixMillis,
) -> ReservationStatus {
    let growth_at = growth_at(cluster.cache, reservation);
    let fit = BookingFit {
        cluster,
        reservation,
        period: reservation.period(),
        may_grow: growth_at.is_some_and(|at| at <= now),
        now,
    };
    if choice.error.is_none() {
        choose(&fit, &mut choice);
    }
    let has_agents = choice.agents.len() >= reservation.count && choice.lacking.is_empty();
    // The owner learns in time that its tasks must end. It keeps the agents meanwhile.
    if has_agents && fit.period.start <= now.saturating_add(BOOKING_LEAD) {
        choice.lacking = beyond_limits(&fit, &choice.agents);
    }
    let is_whole = has_agents && choice.lacking.is_empty();
    let known = &reservation.status.planned;
    // Booking only some of the agents would block other work without confirming the reservation.
    // So book a part only if a group may add the rest, or if agents are already booked.
    let keeps_agents = is_whole || fit.may_grow || !known.is_empty();
    let kept = if keeps_agents {
        &choice.agents[..]
    } else {
        &[]
    };
    let planned = kept.iter().map(|name| {
        let before = known.iter().find(|agent| agent.name == *name).cloned();
        before.unwrap_or_else(|| PlannedAgent {
            name: name.clone(),
            since: txn::condition_time(now),
        })
    });
    let may_fit_later = !has_agents && choice.error.is_none();
    let report = AdvanceReport {
        is_whole,
        planned: planned.collect(),
        earliest: if may_fit_later {
            earliest::start(&fit)
        } else {
            None
        },
        growth_at: if may_fit_later { growth_at } else { None },
    };
    build_advance_status(reservation, &choice, report, now)
}

/// Rejects the new agents of a reservation that has started, as far as its namespace's tasks use the limit.
pub(super) fn yield_to_own_tasks(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    choice: &mut ReservationChoice,
    now: UnixMillis,
) {
    if reservation.starts_at.is_none() || choice.agents == reservation.status.agents {
        return;
    }
    let fit = BookingFit::at_start(cluster, reservation, now);
    for (agent, limit) in beyond_limits(&fit, &choice.agents) {
        choice.agents.retain(|name| **name != *agent);
        choice.lacking.retain(|(name, _)| *name != agent);
        choice.rejected.push((agent, limit));
    }
}

/// Keeps the planned agents that still suit, and adds others: ready ones first, then hosts that are
/// starting. A planned agent that is unavailable stays only if no other is found.
fn choose(fit: &BookingFit<'_>, choice: &mut ReservationChoice) {
    let cache = fit.cluster.cache;
    let reservation = fit.reservation;
    let planned = &reservation.status.planned;
    let count = reservation.count;
    let mut quota = BookingQuota::new(fit);
    let mut spare: Vec<(ObjectName, ReservationObstacle)> = Vec::new();
    let known = planned.iter();
    for (known, agent) in known.filter_map(|known| Some((known, cache.agents.get(&*known.name)?))) {
        let name = agent.name.clone();
        match fit.check_planned(agent, known) {
            Ok(()) if choice.agents.len() >= count => {}
            Ok(()) => match quota.keep(&name) {
                Ok(()) => choice.agents.push(known.name.clone()),
                Err(limit) => choice.rejected.push((name, limit)),
            },
            Err(ReservationShortfall::Permanent(obstacle)) => {
                choice.rejected.push((name, obstacle))
            }
            Err(ReservationShortfall::Temporary(obstacle)) => spare.push((name, obstacle)),
            Err(ReservationShortfall::Unreachable) => {
                spare.push((name, ReservationObstacle::Unreachable));
            }
        }
    }
    let is_starting = |(_, obstacle): &(_, _)| *obstacle == ReservationObstacle::Starting;
    let mut starting: Vec<_> = spare
        .extract_if(.., |rejected| is_starting(rejected))
        .collect();
    // Only on the same agents can adjacent reservations hand their tasks over.
    let adjacent = fit.adjacent_agents();
    let others = candidates(cache, reservation).filter(|agent| !adjacent.contains(&*agent.name));
    let preferred = adjacent.iter().filter_map(|name| cache.agents.get(*name));
    for agent in preferred.chain(others) {
        if choice.agents.len() >= count {
            return;
        }
        if planned.iter().any(|known| *known.name == *agent.name) {
            continue;
        }
        let name = agent.name.clone();
        match fit.check_new(agent) {
            Ok(()) if agent.phase == AgentPhase::Registering => {
                starting.push((name, ReservationObstacle::Starting));
            }
            found => match found.and_then(|()| quota.add(&name)) {
                Ok(()) => choice.agents.push(name.to_string()),
                Err(obstacle) => choice.rejected.push((name, obstacle)),
            },
        }
    }
    for (name, obstacle) in starting.into_iter().chain(spare) {
        if choice.agents.len() >= count {
            return;
        }
        let is_known = planned.iter().any(|known| *known.name == *name);
        match if is_known {
            quota.keep(&name)
        } else {
            quota.add(&name)
        } {
            Ok(()) => choice.add_lacking(&name, obstacle),
            Err(limit) => choice.rejected.push((name, limit)),
        }
    }
}
