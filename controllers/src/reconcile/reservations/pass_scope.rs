//! `PassScope`: the reservations that a reconcile pass must check.

use std::collections::BTreeSet;

use crate::model::{CachedReservation, ObjectKey};
use crate::object_cache::CacheChange;

/// What may have changed since the last pass that had nothing to write.
#[derive(Debug, Default)]
pub(super) enum PassScope {
    #[default]
    All,
    /// Only these reservations were created, or got their first agents. They take what is free, and
    /// yield if that was too much, so the bound ones are not affected.
    Added(BTreeSet<ObjectKey>),
}

impl PassScope {
    /// Adds what a change may affect.
    pub(super) fn observe(&mut self, change: &CacheChange) {
        if let Self::Added(keys) = self
            && let CacheChange::Reservation(delta) = change
            && delta.old.iter().all(|old| old.status.agents.is_empty())
            && delta
                .versions()
                .all(|reservation| is_independent(reservation))
        {
            keys.insert(delta.latest().key.clone());
        } else {
            *self = Self::All;
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::Added(BTreeSet::new());
    }

    pub(super) fn includes(&self, reservation: &CachedReservation) -> bool {
        let Self::Added(keys) = self else { return true };
        reservation.status.phase.as_deref() != Some("Bound")
            || !is_independent(reservation)
            || keys.contains(&reservation.key)
    }
}

/// Whether the reservation neither displaces others nor is a part of one.
fn is_independent(reservation: &CachedReservation) -> bool {
    !reservation.exclusive && reservation.starts_at.is_none() && reservation.parent.is_none()
}
