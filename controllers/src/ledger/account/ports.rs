//! The ports of an account: who is charged for them, and which ones a task can get.

use std::borrow::Cow;

use stoa_manifests::ports::HostPortRequest;
use stoa_manifests::resources::{Ranges, Resources};

use super::{AgentAccount, ChargeOwner, union_all};
use crate::ledger::ResourceSource;
use crate::model::TaskShape;

impl AgentAccount {
    /// Returns the free resources of a source for a task with this port request. Reservations
    /// usually hold only scalars, so their tasks may also use unreserved ports.
    #[must_use]
    pub(crate) fn available_for(
        &self,
        source: &ResourceSource,
        port_request: &HostPortRequest,
    ) -> Cow<'_, Resources> {
        let mut free = self.free(source);
        if port_request.dynamic > 0 && source.is_some() {
            let ports = free.ports().union(self.free.ports());
            free.to_mut().set_ports(ports);
        }
        free
    }

    /// Returns what a task would take from the source: its resources plus concrete port numbers.
    /// Dynamic ports are chosen outside `avoid` if possible.
    #[must_use]
    pub(crate) fn resolve_request(
        &self,
        source: &ResourceSource,
        shape: &TaskShape,
        avoid: &Ranges,
    ) -> Resources {
        let mut amount = shape.resources.clone();
        let port_request = &shape.ports;
        if !port_request.is_empty() {
            let open = self.available_for(source, port_request);
            let open = open.ports().difference(amount.ports());
            let ports = port_request.pick(&open.difference(avoid));
            // The caller has checked that enough ports are free, but some of them may be in
            // `avoid`.
            let ports = ports.or_else(|| port_request.pick(&open));
            let ports = ports.unwrap_or_else(|| port_request.fixed.clone());
            amount.set_ports(amount.ports().union(&ports));
        }
        amount
    }

    /// Returns the subset of `ports` that is in use.
    #[must_use]
    pub fn ports_in_use(&self, ports: &Ranges) -> Ranges {
        if ports.is_empty() {
            return Ranges::default();
        }
        let charged = self.ports.iter().map(|(.., some)| some);
        union_all(charged).intersection(ports)
    }

    /// Like [`Self::ports_in_use`], without offers.
    pub(crate) fn ports_of_tasks(&self, ports: &Ranges) -> Ranges {
        let charges = self.ports.iter().take_while(|_| !ports.is_empty());
        let of_tasks = charges.filter(|(owner, ..)| matches!(owner, ChargeOwner::Task(_)));
        union_all(of_tasks.map(|(.., some)| some)).intersection(ports)
    }

    /// Returns the tasks and offers that are charged for a port.
    pub(crate) fn owners_of_port(&self, number: u16) -> impl Iterator<Item = &ChargeOwner> {
        let port = Ranges::new([(number, number)]);
        let charges = self
            .ports
            .iter()
            .filter(move |(.., all)| all.contains(&port));
        charges.map(|(owner, ..)| owner)
    }

    /// Returns the node ports of all Services.
    pub(crate) fn node_ports(&self) -> &Ranges {
        &self.node_ports
    }

    pub(super) fn without_node_ports(&self, mut free: Resources) -> Resources {
        if !self.withheld_ports.is_empty() {
            free.set_ports(free.ports().difference(&self.withheld_ports));
        }
        free
    }
}
