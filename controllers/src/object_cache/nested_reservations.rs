//! Queries on nested reservations (`spec.from`).

use std::sync::Arc;

use super::ObjectCache;
use crate::model::{CachedReservation, ReservationHold};
use crate::time::UnixMillis;

impl ObjectCache {
    /// Returns the reservations on `agent` that are nested in `outer`.
    pub(crate) fn nested_in<'a>(
        &'a self,
        outer: &'a CachedReservation,
        agent: &'a str,
    ) -> impl Iterator<Item = &'a Arc<CachedReservation>> {
        let parts = self.index.nested_in(&outer.key);
        let parts = parts.filter_map(move |key| self.reservations.get(key));
        parts.filter(move |part| part.is_on(agent))
    }

    /// Returns what the reservation itself holds on the agent, excluding its nested reservations. A
    /// change of a nested reservation therefore also changes its parent's hold.
    #[must_use]
    pub fn hold_on(&self, reservation: &CachedReservation, agent: &str) -> ReservationHold {
        let parts = self.nested_in(reservation, agent);
        let resources = parts.fold(reservation.resources.clone(), |left, part| {
            left.saturating_sub(&part.resources)
        });
        ReservationHold {
            pool: reservation.pool.clone(),
            framework: reservation.framework.clone(),
            task: self.kept_for(reservation).cloned(),
            resources,
            exclusive: reservation.exclusive,
            nominee_leaves_at: UnixMillis::EPOCH,
        }
    }
}
