//! Reservation expiry (`spec.expiresAt`).

use manifests::condition::{self, Condition};

use super::report::reservation_event;
use crate::effect::EventRecord;
use crate::model::CachedReservation;
use crate::object_cache::object_ref;
use crate::reconcile::ReconcileWrite;
use crate::txn;

/// How long before expiry the `Expiring` condition is set.
const NOTICE_MS: u64 = 600_000;

/// The condition type that announces the expiry.
pub(super) const EXPIRING: &str = "Expiring";

/// Returns when the `Expiring` condition is due, or else when the reservation expires.
pub(super) fn next_ms(reservation: &CachedReservation, now_ms: u64) -> Option<u64> {
    let end_ms = reservation.expires_ms?;
    let times = [end_ms.saturating_sub(NOTICE_MS), end_ms];
    times.into_iter().find(|at_ms| *at_ms > now_ms)
}

/// Returns the deletion and the Event for an expired reservation.
pub(super) fn delete_if_expired(
    reservation: &CachedReservation,
    now_ms: u64,
) -> Option<(ReconcileWrite, EventRecord)> {
    reservation.expires_ms.filter(|end_ms| *end_ms <= now_ms)?;
    let version = Some(reservation.meta.version);
    let operation = txn::delete(
        "reservations",
        &reservation.key,
        &reservation.meta.uid,
        version,
    );
    let write = ReconcileWrite {
        object: object_ref(reservation),
        operations: vec![operation],
    };
    let message = "the reservation expired; tasks that use it keep running".to_owned();
    Some((
        write,
        reservation_event(reservation, false, "ReservationExpired", message),
    ))
}

/// Sets or removes the `Expiring` condition.
pub(super) fn update_expiring_condition(
    reservation: &CachedReservation,
    conditions: &mut Vec<Condition>,
    now_ms: u64,
) {
    let near = |end_ms: &u64| end_ms.saturating_sub(NOTICE_MS) <= now_ms;
    let Some(end_ms) = reservation.expires_ms.filter(near) else {
        conditions.retain(|known| known.kind != EXPIRING);
        return;
    };
    let wanted = Condition {
        kind: EXPIRING.to_owned(),
        status: "True".to_owned(),
        reason: Some("ExpiresAt".to_owned()),
        message: Some(format!("is deleted at {}", txn::format_time(end_ms))),
        last_transition_time: Some(txn::condition_time(now_ms)),
    };
    condition::set(conditions, wanted);
}
