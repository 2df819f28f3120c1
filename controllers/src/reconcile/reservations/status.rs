//! Computes the status of a reservation: before its start from a booking, and then from the chosen agents.

use stoa_manifests::kinds::ReservationStatus;

use super::advance;
use super::choice::{ReservationChoice, choose, is_pool_missing};
use super::nested::ReservationOrigin;
use super::report::build_status;
use crate::model::CachedReservation;
use crate::reconcile::ReconcileContext;
use crate::time::UnixMillis;

/// Computes the reservation's status.
pub(super) fn compute_status(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    now: UnixMillis,
) -> ReservationStatus {
    let mut status = choose_and_report(cluster, reservation, now);
    advance::extension::set_end(cluster, reservation, &mut status, now);
    status
}

fn choose_and_report(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    now: UnixMillis,
) -> ReservationStatus {
    // A finalizer can keep the object, but others have been promised the resources.
    let origin = if reservation.has_expired(now) {
        Err("it has expired".to_owned())
    } else {
        ReservationOrigin::resolve(cluster.cache, reservation)
    };
    let mut choice = ReservationChoice {
        error: origin.as_ref().err().cloned(),
        is_pool_missing: is_pool_missing(cluster.cache, reservation),
        ..ReservationChoice::default()
    };
    // The clock of a new leader may be behind the one that has seen it start.
    let has_started = reservation.status.phase.is_some() && !reservation.status.is_ahead();
    if reservation.starts_at.is_some_and(|start| now < start) && !has_started {
        return advance::compute_status(cluster, reservation, choice, now);
    }
    if let Ok(origin) = origin {
        choose(cluster, (reservation, &origin), &mut choice, now);
        advance::yield_to_own_tasks(cluster, reservation, &mut choice, now);
    }
    build_status(reservation, &choice, now)
}
