//! Builds draft offers during a round, and the writes that publish them.

use manifests::kinds::{API_VERSION, Maintenance, OfferedReservation};
use manifests::resources::Resources;
use serde_json::json;

use super::round::{AllocationRound, OfferRecipient};
use super::{Allocator, TrackedOffer};
use crate::effect::{QueuedWrite, WriteLane, WriteTag};
use crate::ledger::ChargeTarget;
use crate::model::{ObjectKey, ObjectName, ReservedParts, saturating_add};
use crate::object_cache::ObjectCache;
use crate::ops;

impl AllocationRound<'_> {
    /// Returns the draft offer for this target, creating it if needed.
    pub(super) fn ensure_draft(
        &mut self,
        recipient: &OfferRecipient,
        target: &ChargeTarget,
    ) -> ObjectKey {
        if let Some(key) = self.drafts.get(target) {
            return key.clone();
        }
        let key = self.allocator.next_offer_key(&target.framework.namespace);
        let timeout_ms = recipient.framework.offer_timeout_ms;
        let timeout_ms = timeout_ms.unwrap_or(self.allocator.offer_timeout_ms);
        self.allocator.offers.insert(TrackedOffer {
            expires_ms: self.now_ms.saturating_add(timeout_ms),
            ..TrackedOffer::new(key.clone(), target.clone(), recipient.pool.clone())
        });
        self.drafts.insert(target.clone(), key.clone());
        self.created_offers.push(key.clone());
        key
    }

    /// Adds resources to a draft offer and charges them. `reserved` is a part of `more`.
    pub(super) fn extend_draft(
        &mut self,
        key: &ObjectKey,
        more: &Resources,
        reserved: &ReservedParts,
    ) {
        let Some(entry) = self.allocator.offers.get_mut(key) else {
            return;
        };
        entry.resources = saturating_add(&entry.resources, more);
        entry.add_reserved(reserved);
        let due = entry.resources.clone();
        self.allocator.charge_offer(key, &due);
    }
}

impl Allocator {
    /// Returns an offer name that is unique across all terms.
    fn next_offer_key(&mut self, namespace: &ObjectName) -> ObjectKey {
        self.sequence += 1;
        let name = format!("{}{}", self.offer_name_prefix, self.sequence);
        ObjectKey {
            namespace: namespace.clone(),
            name: name.as_str().into(),
        }
    }

    fn offered_reservations(
        &self,
        cache: &ObjectCache,
        offer: &TrackedOffer,
    ) -> Vec<OfferedReservation> {
        let parts = offer.reserved.iter().map(|(key, part)| {
            let held = self.ledger.account(&offer.target.agent).holds().get(key);
            let object = cache.reservations.get(key);
            OfferedReservation {
                reservation: key.to_string(),
                pool: held.map_or(&offer.pool, |held| &held.pool).to_string(),
                resources: part.to_list(),
                mesos: object.map(|own| own.mesos.clone()).unwrap_or_default(),
            }
        });
        parts.collect()
    }

    /// Returns the write that creates the offer.
    pub(super) fn publish(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now_ms: u64,
    ) -> Option<QueuedWrite> {
        let sharers = self.sharers_of(cache, self.offers.get(key)?, now_ms);
        let framework = cache
            .frameworks
            .get(&self.offers.get(key)?.target.framework);
        let volumes = match framework.is_some_and(|framework| framework.is_mesos) {
            true => self.offerable_volumes(cache, self.offers.get(key)?),
            false => Vec::new(),
        };
        let reserved = self.offered_reservations(cache, self.offers.get(key)?);
        let entry = self.offers.get_mut(key)?;
        entry.volumes = volumes.iter().map(|one| key.sibling(&one.name)).collect();
        entry.shared_with = sharers;
        let target = &entry.target;
        let agent = cache.agents.get(&target.agent);
        let mut spec = json!({
            "framework": &*target.framework.name,
            "pool": &*entry.pool,
            "agent": &*target.agent,
            "resources": entry.resources.to_list(),
            "expiresAt": ops::format_micro_time(entry.expires_ms),
        });
        if let Some(agent) = agent {
            spec["attributes"] = json!(agent.offered_attributes);
        }
        if let Some(reservation) = &target.source {
            spec["reservation"] = reservation.to_string().into();
        }
        if !reserved.is_empty() {
            spec["reserved"] = json!(reserved);
        }
        if !volumes.is_empty() {
            spec["volumes"] = json!(volumes);
        }
        if !entry.shared_with.is_empty() {
            spec["sharedWith"] = entry.shared_with.iter().map(|of| &*of.name).collect();
        }
        if let Some(window) = agent.and_then(|of| Maintenance::next_window(&of.maintenance, now_ms))
        {
            spec["maintenance"] = json!(window);
        }
        let mut body = json!({
            "apiVersion": API_VERSION,
            "kind": "Offer",
            "metadata": { "namespace": &*key.namespace, "name": &*key.name },
        });
        // `spec` is assigned separately because `json!` would clone it.
        body["spec"] = spec;
        Some(QueuedWrite {
            tag: WriteTag::CreateOffer(key.clone()),
            lane: WriteLane::Offer,
            operations: vec![ops::create("offers", key, body)],
        })
    }
}
