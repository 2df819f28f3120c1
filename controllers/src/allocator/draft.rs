//! Builds draft offers during a round, and the writes that publish them.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use manifests::kinds::{OfferSpec, OfferedReservation};
use manifests::resources::Resources;
use smol_str::format_smolstr;

use super::round::{AllocationRound, OfferRecipient};
use super::{Allocator, TrackedOffer};
use crate::effect::{QueuedWrite, WriteLane, WriteTag};
use crate::ledger::ChargeTarget;
use crate::model::{ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::ObjectCache;
use crate::txn;
use crate::write_operation::WriteOperation;

impl AllocationRound<'_> {
    /// Returns the draft offer for this target, creating it if needed.
    pub(super) fn ensure_draft(
        &mut self,
        recipient: &OfferRecipient,
        target: &ChargeTarget,
    ) -> ObjectKey {
        let is_own = |offer: &&TrackedOffer| {
            offer.is_draft
                && !offer.must_rescind
                && offer.target == *target
                && !offer.resources.has_revocable()
        };
        if let Some(draft) = self.allocator.offers.on_agent(&target.agent).find(is_own) {
            return draft.key.clone();
        }
        let key = self.allocator.next_offer_key(&target.framework.namespace);
        let timeout_ms = recipient.framework.offer_timeout_ms;
        let timeout_ms = timeout_ms.unwrap_or(self.allocator.offer_timeout_ms);
        self.allocator.offers.insert(TrackedOffer {
            is_draft: true,
            created_ms: self.now_ms,
            expires_ms: self.now_ms.saturating_add(timeout_ms),
            ..TrackedOffer::new(key.clone(), target.clone(), recipient.pool.clone())
        });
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
        entry.resources = entry.resources.saturating_add(more);
        entry.add_reserved(reserved);
        let due = entry.resources.clone();
        self.allocator.charge_offer(key, &due);
        self.allocator.add_task_slots(self.cache, key, more);
    }

    /// Records that `amount` of the offer is only for tasks that leave it by `needed_ms`.
    pub(super) fn mark_held(
        &mut self,
        key: &ObjectKey,
        amount: &Resources,
        needed_ms: Option<u64>,
    ) {
        if let Some((offer, needed_ms)) = self.allocator.offers.get_mut(key).zip(needed_ms) {
            let (held, at_ms) = &mut **offer
                .held
                .get_or_insert_with(|| Box::new((Resources::default(), needed_ms)));
            *held = held.saturating_add(&amount.without_ports());
            *at_ms = needed_ms.min(*at_ms);
        }
    }

    /// Marks the part of `amount` that reservations have booked, before it is added to the offer.
    pub(super) fn mark_booked(
        &mut self,
        key: &ObjectKey,
        target: &ChargeTarget,
        amount: &Resources,
    ) {
        let account = self.allocator.ledger.account(&target.agent);
        if let Some(first) = account
            .bookings()
            .first()
            .filter(|_| target.source.is_none())
        {
            let unbooked = account.free(&None).saturating_sub(&account.booked(None));
            self.mark_held(
                key,
                &amount.saturating_sub(&unbooked),
                Some(first.period.start_ms),
            );
        }
    }
}

impl Allocator {
    /// Returns an offer name that is unique across all terms.
    fn next_offer_key(&mut self, namespace: &ObjectName) -> ObjectKey {
        self.sequence += 1;
        ObjectKey {
            namespace: namespace.clone(),
            name: format_smolstr!("{}{}", self.offer_name_prefix, self.sequence),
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

    /// Returns the write that creates the offer. `is_contested` says that others waited too.
    pub(super) fn publish(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        is_contested: bool,
        now_ms: u64,
    ) -> Option<QueuedWrite> {
        let offer = self.offers.get(key)?;
        let target = &offer.target;
        let sharers = self.sharers_of(cache, offer, now_ms);
        let framework = cache.frameworks.get(&target.framework);
        let agent = cache.agents.get(&target.agent);
        let described = agent.filter(|_| framework.is_some_and(|it| !it.is_mesos));
        let labels = described.map(|agent| {
            let mut all = agent.attributes.clone();
            all.retain(|key, _| !agent.offered_attributes.contains_key(key));
            all
        });
        let spec = OfferSpec {
            framework: target.framework.name.to_string(),
            shared_with: sharers.iter().map(|of| of.name.to_string()).collect(),
            pool: offer.pool.to_string(),
            agent: target.agent.to_string(),
            resources: offer.resources.clone().into_regular().to_list(),
            revocable: offer.resources.has_revocable(),
            attributes: agent.map_or_else(BTreeMap::new, |of| of.offered_attributes.clone()),
            labels: labels.unwrap_or_default(),
            missing_abilities: described.map_or_else(Vec::new, |of| of.abilities.missing_names()),
            reservation: target.source.as_ref().map(ToString::to_string),
            reserved: self.offered_reservations(cache, offer),
            volumes: if framework.is_some_and(|framework| framework.is_mesos) {
                self.offerable_volumes(cache, offer)
            } else {
                Vec::new()
            },
            maintenance: agent.and_then(|of| self.next_unavailability(of, now_ms)),
            run_time: Some(cache.run_time_of(&offer.pool)).filter(|it| it.sets_terms()),
            expires_at: Some(MicroTime(txn::timestamp(offer.expires_ms))),
        };
        let entry = self.offers.get_mut(key)?;
        let volumes = spec.volumes.iter();
        entry.volumes = volumes.map(|one| key.sibling(&one.name)).collect();
        entry.shared_with = sharers;
        entry.is_draft = false;
        entry.is_protected |= self.demands.on_offer(entry) && is_contested;
        Some(QueuedWrite {
            tag: WriteTag::CreateOffer(key.clone()),
            lane: WriteLane::Offer,
            operations: vec![WriteOperation::create_offer(key, spec)],
        })
    }
}
