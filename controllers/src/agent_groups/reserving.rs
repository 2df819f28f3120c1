//! `ReservationWrites`: writes to Reservations that the cache does not show yet. One may have chosen
//! any open agent, so none is deleted meanwhile.

use std::collections::BTreeMap;

use crate::effect::WriteOutcome;
use crate::model::{ObjectKey, ObjectRef};
use crate::object_cache::ObjectCache;

/// The writes in flight, and the resourceVersions of those that have succeeded.
#[derive(Debug, Default)]
pub(crate) struct ReservationWrites {
    in_flight: usize,
    versions: BTreeMap<ObjectKey, u64>,
}

fn is_reservation(about: &ObjectRef) -> bool {
    about.resource_type.kind == "Reservation"
}

impl ReservationWrites {
    /// Handles any write of a reconciler.
    pub(crate) fn on_sent(&mut self, about: &ObjectRef, cache: &ObjectCache) {
        if is_reservation(about) {
            self.in_flight += 1;
            self.forget_observed(cache);
        }
    }

    /// Handles its result. Returns whether it was for a Reservation.
    pub(super) fn on_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome) -> bool {
        if is_reservation(about) {
            self.in_flight = self.in_flight.saturating_sub(1);
            let written = outcome.as_ref().ok().and_then(|all| all.first());
            let version = written.and_then(|object| object.metadata.resource_version.parse().ok());
            self.versions
                .extend(version.map(|version| (about.key.clone(), version)));
        }
        is_reservation(about)
    }

    pub(super) fn are_observed(&mut self, cache: &ObjectCache) -> bool {
        self.forget_observed(cache);
        self.in_flight == 0 && self.versions.is_empty()
    }

    fn forget_observed(&mut self, cache: &ObjectCache) {
        self.versions.retain(|key, version| {
            cache
                .reservations
                .get(key)
                .is_some_and(|reservation| reservation.meta.version < *version)
        });
    }
}
