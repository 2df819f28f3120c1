//! Passes the changes of a framework's offers to its session.

use std::collections::HashMap;
use std::time::Duration;

use kube::Client;
use kube::api::GetParams;
use stoa_client::{Api, ListWatchUpdate, Reflector};
use stoa_manifests::kinds::{Agent, Offer};
use tokio::time::Instant;

use super::FrameworkStream;
use crate::edge::now_ms;
use crate::scheduler::session::SessionEffect;

/// Handles the changes of offers that have arrived together. New offers share one event, as those
/// of one allocation do in Mesos, so that the framework can choose among them.
pub(super) async fn on_offer_changes(
    stream: &FrameworkStream,
    changes: Vec<ListWatchUpdate<Offer>>,
    known: &mut Reflector<()>,
    addresses: &mut AgentAddressCache,
) {
    let mut located = Vec::with_capacity(changes.len());
    for change in changes {
        let address = match &change {
            ListWatchUpdate::Item(offer) => Some(addresses.get(&offer.spec.agent).await),
            ListWatchUpdate::Reset | ListWatchUpdate::Deleted(_) | ListWatchUpdate::Synced(_) => {
                None
            }
        };
        located.push((change, address));
    }
    let has_offer = located.iter().any(|(_, address)| address.is_some());
    stream.update_session(|session| {
        let mut effects = Vec::new();
        for (change, address) in located {
            known.apply(&change, |_| Some(()));
            match change {
                ListWatchUpdate::Reset => {}
                ListWatchUpdate::Item(offer) => {
                    effects.extend(session.on_offer(&offer, &address.unwrap_or_default()))
                }
                ListWatchUpdate::Deleted(offer) => {
                    effects
                        .extend(session.on_offer_removed(&offer.metadata.name.unwrap_or_default()));
                }
                ListWatchUpdate::Synced(_) => {
                    let names = known.records().keys().map(|(_, name)| name.clone());
                    effects.extend(session.on_offers_listed(&names.collect()));
                }
            }
        }
        SessionEffect::merge_offers(&mut effects);
        if has_offer {
            effects.extend(session.release_updates(now_ms()));
        }
        effects
    });
}

/// A cache of agent addresses.
pub(super) struct AgentAddressCache {
    api: Api<Agent>,
    known: HashMap<String, (Instant, String)>,
}

impl AgentAddressCache {
    /// How long an address is cached. An agent's address can change.
    const TTL: Duration = Duration::from_secs(30);

    pub(super) fn new(client: Client) -> Self {
        Self {
            api: Api::all(client),
            known: HashMap::new(),
        }
    }

    async fn get(&mut self, agent: &str) -> String {
        if let Some((at, address)) = self.known.get(agent)
            && at.elapsed() < Self::TTL
        {
            return address.clone();
        }
        // Read from this server's copy of the store. Otherwise each agent would cost a round trip
        // to the leader and delay status updates.
        let found = self.api.get_with(agent, &GetParams::any()).await.ok();
        let address = found
            .and_then(|agent| agent.status)
            .and_then(|status| status.address);
        let address = address.unwrap_or_default();
        self.known
            .insert(agent.to_owned(), (Instant::now(), address.clone()));
        address
    }
}
