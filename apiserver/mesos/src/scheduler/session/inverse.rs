//! Inverse offers, which notify a framework that an agent running its tasks is scheduled for
//! maintenance.
//!
//! As in Mesos, inverse offers are advisory: the agent is drained on time regardless of the
//! framework's response. They are therefore not stored, and are sent again on each new stream.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stoa_manifests::kinds::Maintenance;

use super::{SchedulerSession, SessionEffect, events};

/// Default delay before an accepted or declined inverse offer is sent again, as in Mesos.
const DEFAULT_REFUSE_MS: u64 = 5_000;

/// Maintenance windows by agent, for agents that have any.
pub(crate) type MaintenanceWindowsByAgent = BTreeMap<String, Vec<Maintenance>>;

/// The inverse offers of one stream.
#[derive(Debug, Default)]
pub(super) struct InverseOffers {
    by_agent: BTreeMap<String, InverseOffer>,
    created: u64,
}

#[derive(Debug)]
struct InverseOffer {
    id: String,
    window: Maintenance,
    /// The time at which to send the inverse offer again. `None` until the framework has responded.
    resend_at_ms: Option<u64>,
}

impl SchedulerSession {
    /// Sends the inverse offers that are due. Rescinds an inverse offer if its maintenance window
    /// has changed or the framework has no active tasks left on that agent.
    pub(crate) fn update_inverse_offers(
        &mut self,
        framework: &Value,
        windows: &MaintenanceWindowsByAgent,
        now_ms: u64,
    ) -> Vec<SessionEffect> {
        if windows.is_empty() && self.inverse_offers.by_agent.is_empty() {
            return Vec::new();
        }
        let running = self.tasks.values().filter(|task| task.state.is_active());
        let agents: BTreeSet<&String> = running.filter_map(|task| task.agent.as_ref()).collect();
        let next = |agent: &String| Maintenance::next_window(windows.get(agent)?, now_ms);
        let mut effects = Vec::new();
        let InverseOffers { by_agent, created } = &mut self.inverse_offers;
        by_agent.retain(|agent, inverse_offer| {
            let is_valid = agents.contains(agent) && next(agent) == Some(&inverse_offer.window);
            if !is_valid && inverse_offer.resend_at_ms.is_none() {
                effects.push(SessionEffect::Send(events::rescind_inverse_offer(
                    &inverse_offer.id,
                )));
            }
            is_valid
                && inverse_offer
                    .resend_at_ms
                    .is_none_or(|again_ms| again_ms > now_ms)
        });
        for agent in agents {
            if by_agent.contains_key(agent) {
                continue;
            }
            let Some(window) = next(agent) else {
                continue;
            };

            *created += 1;
            let id = format!("inverse-{}-{created}", self.stream);
            let unavailability = stoa_mesos_types::offer::unavailability(window);
            effects.push(SessionEffect::Send(events::inverse_offer(
                &id,
                framework,
                agent,
                &unavailability,
            )));
            let inverse_offer = InverseOffer {
                id,
                window: window.clone(),
                resend_at_ms: None,
            };
            by_agent.insert(agent.clone(), inverse_offer);
        }
        effects
    }

    /// Records that the framework accepted or declined these inverse offers. They are not sent
    /// again for `refuse_ms`.
    pub(crate) fn resolve_inverse_offers(
        &mut self,
        ids: &BTreeSet<String>,
        refuse_ms: Option<u64>,
        now_ms: u64,
    ) {
        let again_ms = now_ms.saturating_add(refuse_ms.unwrap_or(DEFAULT_REFUSE_MS));
        let inverse_offers = self.inverse_offers.by_agent.values_mut();
        for inverse_offer in inverse_offers.filter(|inverse_offer| ids.contains(&inverse_offer.id))
        {
            inverse_offer.resend_at_ms = Some(again_ms);
        }
    }
}
