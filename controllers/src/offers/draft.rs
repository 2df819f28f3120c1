//! Offers as they are put together in a round, and the writes that publish them.

use manifests::kinds::{API_VERSION, Maintenance};
use manifests::resources::Resources;
use serde_json::json;

use super::round::{Contender, Round};
use super::{Allocator, Entry};
use crate::effect::{Lane, Token, Write};
use crate::ledger::Place;
use crate::model::{Key, Name, plus};
use crate::ops;
use crate::world::World;

impl Round<'_> {
    /// The offer that is being put together for this place, begun if there is none.
    pub(super) fn draft(&mut self, to: &Contender, place: &Place) -> Key {
        if let Some(key) = self.drafts.get(place) {
            return key.clone();
        }
        let key = self.allocator.next_offer(&place.framework.namespace);
        let timeout_ms = to.framework.offer_timeout_ms;
        let timeout_ms = timeout_ms.unwrap_or(self.allocator.offer_timeout_ms);
        self.allocator.book.insert(Entry {
            expires_ms: self.now_ms.saturating_add(timeout_ms),
            ..Entry::new(key.clone(), place.clone(), to.pool.clone())
        });
        self.drafts.insert(place.clone(), key.clone());
        self.order.push(key.clone());
        key
    }

    /// Puts more into a draft, and charges it.
    pub(super) fn extend(&mut self, key: &Key, more: &Resources) {
        let Some(entry) = self.allocator.book.get_mut(key) else {
            return;
        };
        entry.resources = plus(&entry.resources, more);
        let due = entry.resources.clone();
        self.allocator.charge_offer(key, &due);
    }
}

impl Allocator {
    /// A name no other offer of any term has.
    fn next_offer(&mut self, namespace: &Name) -> Key {
        self.sequence += 1;
        let name = format!("{}{}", self.prefix, self.sequence);
        Key {
            namespace: namespace.clone(),
            name: name.as_str().into(),
        }
    }

    /// The write that makes an offer.
    pub(super) fn publish(&mut self, world: &World, key: &Key, now_ms: u64) -> Option<Write> {
        let sharers = self.sharers_of(world, self.book.get(key)?, now_ms);
        let entry = self.book.get_mut(key)?;
        entry.shared_with = sharers;
        let place = &entry.place;
        let agent = world.agents.get(&place.agent);
        let mut spec = json!({
            "framework": &*place.framework.name,
            "pool": &*entry.pool,
            "agent": &*place.agent,
            "resources": entry.resources.to_list(),
            "expiresAt": ops::micro_time(entry.expires_ms),
        });
        if let Some(agent) = agent {
            spec["attributes"] = json!(agent.attributes);
        }
        if let Some(reservation) = &place.source {
            spec["reservation"] = reservation.to_string().into();
        }
        if !entry.shared_with.is_empty() {
            spec["sharedWith"] = entry.shared_with.iter().map(|of| &*of.name).collect();
        }
        if let Some(window) = agent.and_then(|of| Maintenance::next(&of.maintenance, now_ms)) {
            spec["maintenance"] = json!(window);
        }
        let mut body = json!({
            "apiVersion": API_VERSION,
            "kind": "Offer",
            "metadata": { "namespace": &*key.namespace, "name": &*key.name },
        });
        // `json!` would copy it.
        body["spec"] = spec;
        Some(Write {
            token: Token::Create(key.clone()),
            lane: Lane::Offer,
            operations: vec![ops::create("offers", key, body)],
        })
    }
}
