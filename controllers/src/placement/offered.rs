//! `OfferedCapacity`: offers of one agent, as the capacity in which a request must fit.

use manifests::ports::HostPortRequest;
use manifests::resources::{Ranges, Resources};

use super::{PlacementObstacle, PlacementRequest, source};
use crate::ledger::AgentAccount;
use crate::model::ObjectKey;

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
        if !request.fits(&self.left) && !request.fits(&self.usable(account)) {
            return Err(PlacementObstacle::Insufficient);
        }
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
}
