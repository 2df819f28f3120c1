//! Nested reservations (`spec.from`), like Mesos's reservation refinement: a pool passes part of
//! its reservation to a descendant pool.
//!
//! Child reservations together never exceed their parent. If the parent shrinks, the oldest
//! children keep their share. If the parent is deleted, the children release their agents and wait
//! for a new parent of the same name.

use std::sync::Arc;

use super::obstacle::ReservationObstacle;
use crate::ledger::is_within;
use crate::model::{CachedReservation, ObjectKeyExt, ObjectName};
use crate::object_cache::ObjectCache;

/// Where a reservation takes its resources from.
#[derive(Debug)]
pub(super) enum ReservationOrigin<'a> {
    /// Unreserved resources.
    Unreserved,
    /// This parent reservation.
    Parent(&'a Arc<CachedReservation>),
}

impl<'a> ReservationOrigin<'a> {
    /// Resolves and validates the reservation's origin.
    ///
    /// # Errors
    /// Returns a message that says why the reservation cannot hold any resources.
    pub(super) fn resolve(
        cache: &'a ObjectCache,
        reservation: &CachedReservation,
    ) -> Result<Self, String> {
        let namespace = &reservation.key.namespace;
        if let Some(denied) = cache.pool_denied(namespace, &reservation.pool) {
            return Err(denied.to_string());
        }
        let Some(from) = &reservation.parent else {
            return Ok(Self::Unreserved);
        };
        if *from == reservation.key {
            return Err(
                "it cannot be its own parent: `from` must name another reservation".to_owned(),
            );
        }
        let named = from.describe("reservation", namespace);
        let Some(parent) = cache.reservations.get(from) else {
            return Err(if from.namespace == *namespace {
                format!("its parent, {named}, does not exist")
            } else {
                "the reservation that `from` names does not exist".to_owned()
            });
        };
        if cache.pool_denied(namespace, &parent.pool).is_some() {
            return Err(format!(
                "{named} is for a pool that this namespace may not use"
            ));
        }
        if !is_within(&reservation.pool, &parent.pool) {
            return Err(format!(
                "pool {} is not below pool {}, which {named} is for",
                reservation.pool, parent.pool
            ));
        }
        if parent.framework.is_some() && parent.framework != reservation.framework {
            return Err(format!(
                "{named} is for one framework, so `framework` must name the same"
            ));
        }
        if parent.task.is_some() && !parent.lends && parent.task != reservation.task {
            return Err(format!(
                "{named} belongs to one task, so `task` must name the same"
            ));
        }
        let shortfalls = reservation.resources.fits_in(&parent.resources).err();
        match shortfalls
            .as_ref()
            .and_then(|shortfalls| shortfalls.first())
        {
            Some(short) => Err(format!(
                "needs {}, and {named} holds {} on each agent",
                short.needed(),
                short.have
            )),
            None => Ok(Self::Parent(parent)),
        }
    }

    /// Returns the parent reservation, if any.
    pub(super) fn parent(&self) -> Option<&'a Arc<CachedReservation>> {
        match self {
            Self::Unreserved => None,
            Self::Parent(parent) => Some(*parent),
        }
    }

    /// Checks that the parent reservation has enough left on the agent.
    pub(super) fn check_parent(
        &self,
        cache: &ObjectCache,
        reservation: &CachedReservation,
        agent: &ObjectName,
    ) -> Result<(), ReservationObstacle> {
        let Some(parent) = self.parent() else {
            return Ok(());
        };
        if !parent.is_on(agent) {
            return Err(ReservationObstacle::ParentAbsent(parent.key.clone()));
        }
        let is_there = reservation.is_on(agent);
        let age = |reservation: &CachedReservation| {
            (reservation.meta.created_at, reservation.key.clone())
        };
        // If this reservation is already on the agent, only older children of the same parent take
        // precedence over it.
        let before = cache.nested_in(parent, agent).filter(|part| {
            part.key != reservation.key && (!is_there || age(part) < age(reservation))
        });
        let left = before.fold(parent.resources.clone(), |left, part| {
            left.saturating_sub(&part.resources)
        });
        let shortfalls = reservation
            .resources
            .fits_in(&left)
            .err()
            .unwrap_or_default();
        match shortfalls.into_iter().next() {
            Some(short) => Err(ReservationObstacle::ParentExhausted(
                parent.key.clone(),
                Box::new(short),
            )),
            None => Ok(()),
        }
    }
}
