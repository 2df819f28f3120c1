//! Keeps the node ports of Services out of offers and bindings. A task that already has such a port
//! keeps it, and its agent reports that to the Service.

use k8s_openapi::api::core::v1::Service;
use manifests::resources::Ranges;

use super::Allocator;
use crate::effect::QueuedWrite;
use crate::model::RawObject;
use crate::object_cache::{ObjectCache, ObjectDelta};

fn node_ports(service: &RawObject<Service>) -> Vec<u16> {
    let Some(spec) = &service.object.spec else {
        return Vec::new();
    };
    let ports = spec.ports.iter().flatten().filter_map(|it| it.node_port);
    let ports = ports.chain(spec.health_check_node_port);
    ports.filter_map(|port| port.try_into().ok()).collect()
}

impl Allocator {
    /// Handles a change of a Service.
    pub(crate) fn observe_service(&mut self, delta: &ObjectDelta<RawObject<Service>>) {
        let [old, new] = [&delta.old, &delta.new].map(|it| it.as_deref().map(node_ports));
        self.has_stale_node_ports |= old.unwrap_or_default() != new.unwrap_or_default();
    }

    /// Updates the ledger, and rescinds the offers of ports that have become node ports. This is done
    /// once per step, because it touches every agent.
    pub(crate) fn sync_node_ports(&mut self, cache: &ObjectCache) -> Vec<QueuedWrite> {
        if !std::mem::take(&mut self.has_stale_node_ports) {
            return Vec::new();
        }
        let ports = cache.services.iter().flat_map(|it| node_ports(it));
        let ports = Ranges::new(ports.map(|port| (port, port)));
        let agents = self.ledger.iter();
        let offers = agents.flat_map(|(agent, _)| self.offers.on_agent(agent));
        let outdated = offers.filter(|it| !it.resources.ports().intersection(&ports).is_empty());
        let outdated = outdated.map(|offer| offer.key.clone()).collect();
        self.ledger.set_node_ports(ports);
        self.rescind_all(outdated)
    }
}
