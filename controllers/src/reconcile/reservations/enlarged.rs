//! `EnlargedReservations`: a reservation that an edit has enlarged keeps only the agents that leave other
//! pools their guarantees. Others keep theirs, also if the cluster shrinks or a guarantee grows.

use std::collections::BTreeSet;

use super::choice::ReservationChoice;
use super::obstacle::ReservationObstacle;
use super::report;
use crate::demand::GuaranteeHeadroom;
use crate::model::{CachedReservation, ObjectKey};
use crate::object_cache::CacheChange;
use crate::reconcile::{ReconcileContext, ReconcileResult};
use crate::time::UnixMillis;

/// Those that have yet to pass the check.
#[derive(Debug, Default)]
pub(super) struct EnlargedReservations(BTreeSet<ObjectKey>);

impl EnlargedReservations {
    pub(super) fn observe(&mut self, change: &CacheChange) {
        let CacheChange::Reservation(delta) = change else {
            return;
        };
        let Some((old, new)) = delta.old.as_ref().zip(delta.new.as_ref()) else {
            return;
        };
        let has_grown = !old.resources.contains(&new.resources) || new.exclusive && !old.exclusive;
        // Nested reservations and those of the Mesos API take resources that their pool has already.
        if has_grown && new.parent.is_none() && new.mesos.is_empty() {
            self.0.insert(new.key.clone());
        }
    }

    /// Adds the writes that release agents.
    pub(super) fn shrink(
        &mut self,
        cluster: &ReconcileContext<'_>,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) {
        self.0.retain(|key| {
            let Some(reservation) = cluster.cache.reservations.get(key) else {
                return false;
            };
            let choice = within_guarantees(cluster, reservation);
            if choice.rejected.is_empty() {
                return false;
            }
            let status = report::build_status(reservation, &choice, now);
            result.records.extend(report::events(reservation, &status));
            result.writes.push(report::write(reservation, &status));
            true
        });
    }
}

fn within_guarantees(cluster: &ReconcileContext<'_>, own: &CachedReservation) -> ReservationChoice {
    let is_other = |other: &CachedReservation| other.key != own.key;
    let mut guarantees =
        GuaranteeHeadroom::counting(cluster.cache, cluster.ledger, own, own.period(), is_other);
    let mut choice = ReservationChoice::default();
    for agent in &own.status.agents {
        if guarantees.admit(agent) {
            choice.agents.push(agent.clone())
        } else {
            choice
                .rejected
                .push((agent.as_str().into(), ReservationObstacle::Guaranteed))
        }
    }
    choice
}
