//! The health of a reservation.

use stoa_manifests::kinds::ReservationStatus;

use crate::level::{Health, HealthLevel};

/// Returns the health of a reservation. One that is confirmed for a later start is healthy.
#[must_use]
pub fn of_reservation(status: &ReservationStatus) -> Health {
    match status.phase.as_deref() {
        Some("Bound" | ReservationStatus::CONFIRMED) => HealthLevel::Healthy.into(),
        Some(ReservationStatus::UNCONFIRMED) => Health::problem(ReservationStatus::UNCONFIRMED),
        Some("Degraded") => Health::problem("CapacityMissing"),
        _ => HealthLevel::Progressing.into(),
    }
}
