//! Decides on a changed `spec.expiresAt` of a reservation with a start. It keeps its agents, and ends at
//! `status.endsAt`, which follows the spec as soon as nothing conflicts.

use std::collections::BTreeSet;

use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::ReservationStatus;

use super::fit::BookingFit;
use super::quota::BookingQuota;
use crate::model::{CachedAgent, CachedReservation, Period};
use crate::reconcile::ReconcileContext;
use crate::reconcile::reservations::obstacle::ReservationObstacle;
use crate::reconcile::reservations::report::new_condition;
use crate::time::UnixMillis;
use crate::txn;

/// The condition that says whether the last extension was granted.
const EXTENDED: &str = "Extended";

/// Sets the end in the reservation's new status, and reports a conflict.
pub(in crate::reconcile::reservations) fn set_end(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    status: &mut ReservationStatus,
    now: UnixMillis,
) {
    if reservation.starts_at.is_none() {
        return;
    }
    // The status has whole seconds.
    let requested_at = reservation.requested_end.map(UnixMillis::whole_second);
    status.ends_at = requested_at.map(txn::condition_time);
    let period = Period {
        start: reservation.period().end,
        end: requested_at.unwrap_or(UnixMillis::NEVER),
    };
    if period.end <= period.start {
        // A refused extension may have been withdrawn.
        status
            .conditions
            .retain(|condition| condition.kind != EXTENDED || condition.status == "True");
        return;
    }
    let fit = BookingFit {
        period,
        ..BookingFit::at_start(cluster, reservation, now)
    };
    let Some(conflict) = first_conflict(&fit, status) else {
        condition::set(
            &mut status.conditions,
            new_condition(EXTENDED, true, EXTENDED, now),
        );
        return;
    };
    let end = txn::format_time(period.start);
    let message = format!("it still ends at {end}: {conflict}; set an earlier spec.expiresAt");
    status.ends_at = Some(txn::condition_time(period.start));
    let messages = status.message.take().into_iter().chain([message.clone()]);
    status.message = Some(Vec::from_iter(messages).join("; "));
    let refused = Condition {
        message: Some(message),
        ..new_condition(EXTENDED, false, "ExtensionConflict", now)
    };
    condition::set(&mut status.conditions, refused);
}

/// Describes the first agent that the reservation cannot keep for the `added` period.
fn first_conflict(added: &BookingFit<'_>, status: &ReservationStatus) -> Option<String> {
    let period = Period {
        end: added.period.end,
        ..added.reservation.period()
    };
    let whole = BookingFit { period, ..*added };
    let mut quota = BookingQuota::new(&whole);
    let planned = status.planned.iter().map(|agent| &agent.name);
    let names: BTreeSet<&String> = status.agents.iter().chain(planned).collect();
    names.into_iter().find_map(|name| {
        let agent = added.cluster.cache.agents.get(name.as_str())?;
        let checked = check_agent(added, agent).and_then(|()| quota.add(name));
        let reason = checked.err()?.describe(&added.reservation.key.namespace);
        Some(format!("agent {name} {reason}"))
    })
}

fn check_agent(added: &BookingFit<'_>, agent: &CachedAgent) -> Result<(), ReservationObstacle> {
    let taken = added.check_schedule(agent)?;
    // The tasks fit beside this reservation, but a later one may have counted on its end.
    let mut bookings = added.cluster.ledger.account(&agent.name).bookings().iter();
    if bookings.any(|booking| added.period.overlaps(Period::instant(booking.period.start))) {
        added.check_tasks(agent, &taken)
    } else {
        Ok(())
    }
}
