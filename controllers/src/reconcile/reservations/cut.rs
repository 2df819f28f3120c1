//! Reservations that are cut out of others (`spec.from`): a pool hands a part of what is held for it down the tree.
//!
//! The parts never come to more than the whole. Where it shrinks, the parts that were cut first keep theirs; where it
//! goes, its parts let go of their agents and wait for another of the name.

use std::sync::Arc;

use super::room::Obstacle;
use crate::ledger::is_within;
use crate::model::{Name, Reservation};
use crate::world::World;

/// Whose resources a reservation holds.
#[derive(Debug)]
pub(super) enum Origin<'a> {
    /// Nobody's.
    Common,
    /// Those of this reservation.
    Cut(&'a Arc<Reservation>),
}

impl<'a> Origin<'a> {
    /// Whose resources the reservation holds.
    ///
    /// # Errors
    /// Why it can hold none, in a sentence.
    pub(super) fn of(world: &'a World, of: &Reservation) -> Result<Self, String> {
        let namespace = &of.key.namespace;
        if let Some(denied) = world.pool_denied(namespace, &of.pool) {
            return Err(denied.to_string());
        }
        let Some(from) = &of.from else {
            return Ok(Self::Common);
        };
        if *from == of.key {
            return Err(
                "it cannot be cut out of itself: `from` names another reservation".to_owned(),
            );
        }
        let named = from.describe("reservation", namespace);
        let Some(outer) = world.reservations.get(from) else {
            return Err(if from.namespace == *namespace {
                format!("there is no {named} to cut it out of")
            } else {
                "the reservation that `from` names does not exist".to_owned()
            });
        };
        if world.pool_denied(namespace, &outer.pool).is_some() {
            return Err(format!(
                "{named} holds for a pool that this namespace may not use"
            ));
        }
        if !is_within(&of.pool, &outer.pool) {
            return Err(format!(
                "pool {} is not below pool {}, for which {named} holds",
                of.pool, outer.pool
            ));
        }
        let shorts = of.resources.fits_in(&outer.resources).err();
        match shorts.as_ref().and_then(|shorts| shorts.first()) {
            Some(short) => Err(format!(
                "needs {} {}, and {named} holds {} on each agent",
                short.need, short.resource, short.have
            )),
            None => Ok(Self::Cut(outer)),
        }
    }

    /// The reservation out of which it is cut.
    pub(super) fn outer(&self) -> Option<&'a Arc<Reservation>> {
        match self {
            Self::Common => None,
            Self::Cut(outer) => Some(*outer),
        }
    }

    /// Whether the outer reservation has enough left on the agent.
    pub(super) fn allows(
        &self,
        world: &World,
        of: &Reservation,
        agent: &Name,
    ) -> Result<(), Obstacle> {
        let Some(outer) = self.outer() else {
            return Ok(());
        };
        if !outer.is_on(agent) {
            return Err(Obstacle::Outside(outer.key.clone()));
        }
        let is_there = of.is_on(agent);
        let age = |one: &Reservation| (one.meta.created_ms, one.key.clone());
        // One that is there already has to make way only for those that were cut before it.
        let before = world
            .parts_of(outer, agent)
            .filter(|part| part.key != of.key && (!is_there || age(part) < age(of)));
        let left = before.fold(outer.resources.clone(), |left, part| {
            left.saturating_sub(&part.resources)
        });
        let shorts = of.resources.fits_in(&left).err().unwrap_or_default();
        match shorts.into_iter().next() {
            Some(short) => Err(Obstacle::Cut(outer.key.clone(), short)),
            None => Ok(()),
        }
    }
}
