//! Finds the agent and the reservation for one request, within its pool's limits and other pools' guarantees.

use std::collections::BTreeSet;

use super::AllocationRound;
use super::binding::{BindContext, BindFailure};
use super::displace::ChosenAgent;
use crate::ledger::{ResourceSource, is_within};
use crate::model::ObjectName;
use crate::placement::{PlacementRequest, choose};

impl AllocationRound<'_> {
    /// Returns the best agent for the request, and the reservation to use, if any. Respects the
    /// limits of pools with reservations, and other pools' guarantees.
    pub(super) fn find_target(
        &self,
        context: &BindContext<'_>,
        request: &PlacementRequest<'_>,
    ) -> Result<ChosenAgent, BindFailure> {
        let best = self
            .choose_agent(context, request, context.candidates)
            .ok_or(BindFailure::Capacity)?;

        // A pool's unused reservations count against its limit, so the best agent may exceed it.
        // An agent that the pool has reserved exclusively adds nothing, so fall back to one.
        let found = if self.is_within_limits(request, &best) {
            best
        } else {
            self.find_exclusive(request).ok_or(BindFailure::Quota)?
        };

        // The unreserved capacity is owed to other pools' guarantees, so the unit must make do
        // with a reservation.
        if !context.has_headroom && self.takes_guarantees(request, &found.agent, &found.source) {
            return Err(BindFailure::Quota);
        }
        Ok(found)
    }

    /// Whether this placement takes unreserved resources that other pools' guarantees need. It is
    /// called only for a unit without headroom, so any placement outside a reservation counts.
    /// Inside one, only the part that exceeds the reservation can.
    fn takes_guarantees(
        &self,
        request: &PlacementRequest<'_>,
        agent: &ObjectName,
        source: &ResourceSource,
    ) -> bool {
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        source.as_ref().is_none_or(|reservation| {
            let beyond = (ledger.account(agent)).beyond_reservation(reservation, request.resources);
            let excess = shares.withheld_excess(request.pool, ledger.free(), &beyond);
            !excess.is_zero()
        })
    }

    /// Whether the placement is within limits, counting the pool's unused reservations elsewhere.
    fn is_within_limits(
        &self,
        request: &PlacementRequest<'_>,
        ChosenAgent { agent, source, .. }: &ChosenAgent,
    ) -> bool {
        let ledger = self.allocator.ledger();
        let shares = self.allocator.shares();
        let reserved_for = ledger.account(agent).reserved_for(source);
        let within = shares.within_limits_with_reserved(
            ledger,
            request.pool,
            reserved_for,
            request.resources,
        );
        within.is_ok()
    }

    /// Looks for an agent that is exclusively reserved for the request's pool or an ancestor. Such
    /// an agent already counts against the pool's limits.
    fn find_exclusive(&self, request: &PlacementRequest<'_>) -> Option<ChosenAgent> {
        let reservations = self.cache.reservations.iter();
        let exclusive = reservations.filter(|reservation| {
            reservation.exclusive && is_within(request.pool, &reservation.pool)
        });
        let agents = exclusive.flat_map(|reservation| &reservation.status.agents);
        let agents: BTreeSet<ObjectName> = agents.map(|agent| agent.as_str().into()).collect();
        let found = choose(
            self.cache,
            &self.allocator.accounts.ledger,
            request,
            Some(&agents),
            self.now,
        );
        found
            .map(Into::into)
            .filter(|found| self.is_within_limits(request, found))
    }
}
