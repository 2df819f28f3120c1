//! Nested reservations (`spec.from`), like Mesos's reservation refinement: a pool passes part of
//! its reservation to a descendant.
//!
//! The children never exceed their parent. If the parent shrinks, the oldest children keep their
//! share. If it is deleted, they release their agents and wait for a new parent of the same name.

use std::sync::Arc;

use super::agent_fit::ReservationObstacle;
use crate::ledger::is_within;
use crate::model::{CachedReservation, ObjectName};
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
    /// Returns a message that says why it cannot hold any resources.
    pub(super) fn of(cache: &'a ObjectCache, of: &CachedReservation) -> Result<Self, String> {
        let namespace = &of.key.namespace;
        if let Some(denied) = cache.pool_denied(namespace, &of.pool) {
            return Err(denied.to_string());
        }
        let Some(from) = &of.from else {
            return Ok(Self::Unreserved);
        };
        if *from == of.key {
            return Err(
                "it cannot be its own parent: `from` must name another reservation".to_owned(),
            );
        }
        let named = from.describe("reservation", namespace);
        let Some(outer) = cache.reservations.get(from) else {
            return Err(if from.namespace == *namespace {
                format!("its parent, {named}, does not exist")
            } else {
                "the reservation that `from` names does not exist".to_owned()
            });
        };
        if cache.pool_denied(namespace, &outer.pool).is_some() {
            return Err(format!(
                "{named} is for a pool that this namespace may not use"
            ));
        }
        if !is_within(&of.pool, &outer.pool) {
            return Err(format!(
                "pool {} is not below pool {}, which {named} is for",
                of.pool, outer.pool
            ));
        }
        let shorts = of.resources.fits_in(&outer.resources).err();
        match shorts.as_ref().and_then(|shorts| shorts.first()) {
            Some(short) => Err(format!(
                "needs {} {}, and {named} holds {} on each agent",
                short.need, short.resource, short.have
            )),
            None => Ok(Self::Parent(outer)),
        }
    }

    /// Returns the parent reservation, if any.
    pub(super) fn outer(&self) -> Option<&'a Arc<CachedReservation>> {
        match self {
            Self::Unreserved => None,
            Self::Parent(outer) => Some(*outer),
        }
    }

    /// Checks that the parent reservation has enough left on the agent.
    pub(super) fn allows(
        &self,
        cache: &ObjectCache,
        of: &CachedReservation,
        agent: &ObjectName,
    ) -> Result<(), ReservationObstacle> {
        let Some(outer) = self.outer() else {
            return Ok(());
        };
        if !outer.is_on(agent) {
            return Err(ReservationObstacle::ParentAbsent(outer.key.clone()));
        }
        let is_there = of.is_on(agent);
        let age = |one: &CachedReservation| (one.meta.created_ms, one.key.clone());
        // A child that is already on the agent yields only to older children.
        let before = cache
            .parts_of(outer, agent)
            .filter(|part| part.key != of.key && (!is_there || age(part) < age(of)));
        let left = before.fold(outer.resources.clone(), |left, part| {
            left.saturating_sub(&part.resources)
        });
        let shorts = of.resources.fits_in(&left).err().unwrap_or_default();
        match shorts.into_iter().next() {
            Some(short) => Err(ReservationObstacle::ParentExhausted(
                outer.key.clone(),
                short,
            )),
            None => Ok(()),
        }
    }
}
