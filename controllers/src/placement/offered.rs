//! `OfferedCapacity`: offers of one agent, as the capacity in which a request must fit.

use stoa_manifests::ports::HostPortRequest;
use stoa_manifests::resources::{Ranges, Resources};

use super::{PlacementObstacle, PlacementRequest, source};
use crate::ledger::AgentAccount;
use crate::model::{ObjectKey, ReservedParts, sum_scalars};

/// What some offers have left.
#[derive(Clone, Debug, Default)]
pub(crate) struct OfferedCapacity {
    /// The offers. Their ports are not in use.
    pub offers: Vec<ObjectKey>,
    /// Their resources, without those of earlier requests.
    pub left: Resources,
    /// The part of them that is held or booked for other work. It is taken last.
    pub held: Resources,
    /// The ports of other offers that would be rescinded for a task that needs one.
    pub other_ports: Ranges,
    /// The part of them that each reservation provides.
    pub reserved: ReservedParts,
    /// What the request takes from each reservation, if its accept has decided that.
    pub claimed: ReservedParts,
}

impl OfferedCapacity {
    /// Returns what a request would take of the held part.
    pub(crate) fn held_part(&self, resources: &Resources) -> Resources {
        if self.held.is_zero() {
            return Resources::default();
        }
        resources
            .without_ports()
            .saturating_sub(&self.left.saturating_sub(&self.held))
    }

    /// Returns what is left, with the agent's free ports, which need not be offered.
    pub(crate) fn usable(&self, account: &AgentAccount) -> Resources {
        let mut usable = self.left.clone();
        let free = self.other_ports.union(account.free(&None).ports());
        usable.set_ports(self.left.ports().union(&free));
        usable
    }

    /// Whether a port of this offer counts as free.
    pub(super) fn frees_port(&self, offer: &ObjectKey, number: u16) -> bool {
        self.offers.contains(offer) || self.other_ports.contains(&Ranges::new([(number, number)]))
    }

    /// Holds apply only to the held part. For the rest, the offer came before them.
    pub(super) fn check(
        &self,
        account: &AgentAccount,
        request: &PlacementRequest<'_>,
    ) -> Result<(), PlacementObstacle> {
        self.check_required(account, request)?;
        if !request.fits(&self.left) && !request.fits(&self.usable(account)) {
            return Err(PlacementObstacle::Insufficient);
        }
        self.check_reserved(account, request)?;

        let held_part = self.held_part(request.resources);
        if held_part.is_zero() {
            return Ok(());
        }
        let request = PlacementRequest {
            resources: &held_part,
            ports: &HostPortRequest::default(),
            ..request.clone()
        };
        let free = account
            .free(&None)
            .saturating_add(&Resources::min(&self.held, &self.left));
        source::check_holds(account, &request, &None, &free)
    }

    /// Checks that a request which names its Reservation gets from it every kind of resource that it holds.
    fn check_required(
        &self,
        account: &AgentAccount,
        request: &PlacementRequest<'_>,
    ) -> Result<(), PlacementObstacle> {
        let Some(key) = request.required_reservation() else {
            return Ok(());
        };
        let parts = if self.claimed.is_empty() {
            &self.reserved
        } else {
            &self.claimed
        };
        let Some(part) = parts.get(&key) else {
            return Err(PlacementObstacle::OutsideReservation(key));
        };

        let beyond = account.beyond_reservation(&key, request.resources);
        if part.contains(&request.resources.without_ports().saturating_sub(&beyond)) {
            Ok(())
        } else {
            Err(PlacementObstacle::ReservationFull(key))
        }
    }

    /// Checks that the request claims no reservation that it may not use, and fits without those.
    fn check_reserved(
        &self,
        account: &AgentAccount,
        request: &PlacementRequest<'_>,
    ) -> Result<(), PlacementObstacle> {
        let is_barred = |key: &ObjectKey| {
            let kept_for = account.holds().get(key).and_then(|held| held.task.as_ref());
            !request.may_use_reservation(key, kept_for)
        };
        let refuse = |key| Err(source::barred(request, key, account.holds().get(key)));
        if let Some(key) = self.claimed.keys().find(|key| is_barred(key)) {
            return refuse(key);
        }

        let barred = self.reserved.iter().filter(|(key, _)| is_barred(key));
        let Some((first, _)) = barred.clone().next() else {
            return Ok(());
        };
        let barred_total = sum_scalars(barred.map(|(_, part)| part));
        if request.fits(&self.usable(account).saturating_sub(&barred_total)) {
            Ok(())
        } else {
            refuse(first)
        }
    }

    /// Adds the reserved parts of an offer.
    pub(crate) fn add_reserved(&mut self, parts: ReservedParts) {
        for (key, part) in parts {
            let sum = self.reserved.entry(key).or_default();
            *sum = sum.saturating_add(&part);
        }
    }

    /// Subtracts what a request has claimed from the reserved parts.
    pub(crate) fn take_reserved(&mut self, claimed: &ReservedParts) {
        for (key, part) in claimed {
            if let Some(left) = self.reserved.get_mut(key) {
                *left = left.saturating_sub(part);
            }
        }
    }
}
