//! `AgentAvailability`: which agents are open for new work, and which of their ports Services take.
//!
//! Closing an agent needs no write: only this leader binds tasks and makes offers, and an offer can be
//! accepted only until it is deleted.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use stoa_manifests::resources::Ranges;

use crate::ledger::Ledger;
use crate::model::{ObjectKey, ObjectName, RawObject};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::tracked_offers::OfferIndex;

/// What restricts the use of agents, apart from their own objects.
#[derive(Debug, Default)]
pub(super) struct AgentAvailability {
    /// Agents that their groups are about to remove. They are closed.
    retiring: BTreeSet<ObjectName>,
    /// Whether the node ports of Services have changed since the last step.
    has_stale_node_ports: bool,
}

impl AgentAvailability {
    /// Opens or closes an agent for new offers and bindings.
    pub(super) fn update_open(
        &self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        offers: &OfferIndex,
        name: &ObjectName,
    ) {
        // This leader does not know which accepts an earlier one has allowed. The agent stays closed
        // until none of them can commit any more.
        let has_inherited_offers = offers
            .on_agent(name)
            .any(|offer| !offer.is_current_term && offer.may_be_accepted());
        let usable = cache.agents.get(name).filter(|agent| {
            let is_healthy =
                agent.is_ready() && !agent.has_disk_pressure() && !agent.cannot_start_runs();
            let is_leaving =
                agent.meta.deleting || self.retiring.contains(name) || agent.ends_at().is_some();
            is_healthy && !is_leaving && !has_inherited_offers
        });

        // A drain cordons its agent only with its first write, so count it as cordoned before that.
        let is_cordoned = usable.is_some_and(|agent| agent.unschedulable || agent.drain.is_some());
        ledger.set_open(name, usable.is_some() && !is_cordoned);
        ledger.set_only_cordoned(name, is_cordoned);
    }

    /// Whether the agent is closed because its group is about to remove it.
    pub(super) fn is_retiring(&self, agent: &str) -> bool {
        self.retiring.contains(agent)
    }

    /// Replaces the set of retiring agents. Returns their offers, which must be rescinded.
    pub(super) fn set_retiring(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        offers: &OfferIndex,
        agents: BTreeSet<ObjectName>,
    ) -> Vec<ObjectKey> {
        let before = std::mem::replace(&mut self.retiring, agents);
        for agent in before.symmetric_difference(&self.retiring) {
            self.update_open(cache, ledger, offers, agent);
        }

        self.retiring
            .iter()
            .flat_map(|agent| offers.on_agent(agent))
            .map(|offer| offer.key.clone())
            .collect()
    }

    /// Handles a change of a Service.
    pub(super) fn observe_service(&mut self, delta: &ObjectDelta<RawObject<Service>>) {
        let old = delta.old.as_deref().map(node_ports);
        let new = delta.new.as_deref().map(node_ports);
        self.has_stale_node_ports |= old.unwrap_or_default() != new.unwrap_or_default();
    }

    /// Keeps node ports out of offers and bindings. Returns the offers that have one, which must be
    /// rescinded. A task that already has such a port keeps it, and its agent reports that to the Service.
    ///
    /// This is done once per step, because it touches every agent.
    pub(super) fn sync_node_ports(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        offers: &OfferIndex,
    ) -> Vec<ObjectKey> {
        if !std::mem::take(&mut self.has_stale_node_ports) {
            return Vec::new();
        }
        let ports = cache
            .services
            .iter()
            .flat_map(|service| node_ports(service));
        let ports = Ranges::new(ports.map(|port| (port, port)));
        let agents = ledger.iter();
        let offers = agents.flat_map(|(agent, _)| offers.on_agent(agent));
        let outdated =
            offers.filter(|offer| !offer.resources.ports().intersection(&ports).is_empty());
        let outdated = outdated.map(|offer| offer.key.clone()).collect();
        ledger.set_node_ports(ports);
        outdated
    }
}

fn node_ports(service: &RawObject<Service>) -> Vec<u16> {
    let Some(spec) = &service.object.spec else {
        return Vec::new();
    };
    let ports = spec
        .ports
        .iter()
        .flatten()
        .filter_map(|port| port.node_port);
    let ports = ports.chain(spec.health_check_node_port);
    ports.filter_map(|port| port.try_into().ok()).collect()
}
