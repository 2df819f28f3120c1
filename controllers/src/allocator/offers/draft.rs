//! Builds offers during a round, and the writes that publish them at its end.
//!
//! A draft is charged like any offer, so the DRF order sees it. It grows each time that its framework is
//! served on the same agent, and the framework gets one offer instead of many small ones.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use smol_str::format_smolstr;
use stoa_manifests::kinds::{
    Maintenance, OfferSpec, OfferedReservation, OfferedVolume, VolumeSpec,
};
use stoa_manifests::resources::Resources;

use super::{OfferContext, OfferTracker};
use crate::allocator::externals::{ExternalFrameworks, OfferRecipient};
use crate::effect::{QueuedWrite, WriteLane, WriteTag};
use crate::ledger::{Booking, ChargeTarget, Ledger, is_within};
use crate::model::{CachedAgent, ObjectKey, ObjectName, ReservedParts};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, OfferState, TrackedOffer};
use crate::txn;
use crate::write_operation::WriteOperation;

impl OfferTracker {
    /// Returns the draft offer for this target, creating it if needed. A new one is added to `created`.
    pub(crate) fn ensure_draft(
        &mut self,
        recipient: &OfferRecipient,
        target: &ChargeTarget,
        created: &mut Vec<ObjectKey>,
        now: UnixMillis,
    ) -> ObjectKey {
        let is_own = |offer: &&TrackedOffer| {
            offer.is_draft
                && !offer.must_rescind
                && offer.target == *target
                && !offer.resources.has_revocable()
        };
        if let Some(draft) = self.index.on_agent(&target.agent).find(is_own) {
            return draft.key.clone();
        }

        let key = self.next_offer_key(&target.framework.namespace);
        let timeout = recipient.framework.offer_timeout;
        let timeout = timeout.unwrap_or(self.default_timeout);
        self.index.insert(TrackedOffer {
            is_draft: true,
            is_unattended: recipient.framework.has_no_scheduler(),
            created_at: now,
            expires_at: now.saturating_add(timeout),
            ..TrackedOffer::new(key.clone(), target.clone(), recipient.pool.clone())
        });
        created.push(key.clone());
        key
    }

    /// Returns a draft, so that the round can record what it is for.
    pub(crate) fn draft_mut(&mut self, key: &ObjectKey) -> Option<&mut TrackedOffer> {
        self.index.get_mut(key)
    }

    /// Adds resources to a draft offer and charges them. `reserved` is a part of `more`.
    pub(crate) fn extend_draft(
        &mut self,
        context: &mut OfferContext<'_>,
        key: &ObjectKey,
        more: &Resources,
        reserved: &ReservedParts,
    ) {
        let Some(offer) = self.index.get_mut(key) else {
            return;
        };
        offer.resources = offer.resources.saturating_add(more);
        offer.add_reserved(reserved);
        let due = offer.resources.clone();
        self.charge_offer(context.accounts, key, &due);
    }

    /// Records that `amount` of the offer is only for tasks that leave it by `needed_at`.
    pub(crate) fn mark_held(
        &mut self,
        key: &ObjectKey,
        amount: &Resources,
        needed_at: Option<UnixMillis>,
    ) {
        if let Some((offer, needed_at)) = self.index.get_mut(key).zip(needed_at) {
            let (held, at) = &mut **offer
                .held
                .get_or_insert_with(|| Box::new((Resources::default(), needed_at)));
            *held = held.saturating_add(&amount.without_ports());
            *at = needed_at.min(*at);
        }
    }

    /// Marks the part of `amount` that reservations have booked, before it is added to the offer.
    pub(crate) fn mark_booked(
        &mut self,
        ledger: &Ledger,
        key: &ObjectKey,
        target: &ChargeTarget,
        amount: &Resources,
    ) {
        let account = ledger.account(&target.agent);
        if let Some(first) = account.bookings().first()
            && target.source.is_none()
        {
            let unbooked = account.free(&None).saturating_sub(&account.booked(None));
            self.mark_held(
                key,
                &amount.saturating_sub(&unbooked),
                Some(first.period.start),
            );
        }
    }

    /// Returns an offer name that is unique across all terms.
    fn next_offer_key(&mut self, namespace: &ObjectName) -> ObjectKey {
        self.sequence += 1;
        ObjectKey {
            namespace: namespace.clone(),
            name: format_smolstr!("{}{}", self.name_prefix, self.sequence),
        }
    }

    /// Returns the write that creates the offer. `is_contested` says that others waited too.
    pub(crate) fn publish(
        &mut self,
        context: &mut OfferContext<'_>,
        externals: &ExternalFrameworks,
        key: &ObjectKey,
        is_contested: bool,
    ) -> Option<QueuedWrite> {
        let OfferContext { cache, now, .. } = *context;
        let ledger = &context.accounts.ledger;
        let offer = self.index.get(key)?;
        let target = &offer.target;
        let sharers = externals.sharers_of(ledger, &self.filters, cache, offer, now);
        let framework = cache.frameworks.get(&target.framework);
        let spec = OfferSpec {
            shared_with: sharers
                .iter()
                .map(|sharer| sharer.name.to_string())
                .collect(),
            reserved: offered_reservations(ledger, cache, offer),
            volumes: if framework.is_some_and(|framework| framework.is_mesos) {
                offerable_volumes(ledger, &self.index, cache, offer)
            } else {
                Vec::new()
            },
            expires_at: Some(MicroTime(txn::timestamp(offer.expires_at))),
            ..describe_offer((cache, ledger), target, &offer.pool, &offer.resources, now)
        };

        let offer = self.index.get_mut(key)?;
        let volumes = spec.volumes.iter();
        offer.volumes = volumes.map(|volume| key.sibling(&volume.name)).collect();
        offer.shared_with = sharers;
        offer.is_draft = false;

        // The framework has waited for this offer while others wait too. Protect it, or they would
        // displace it before the scheduler can respond.
        let is_its_turn = context.demands.on_offer(offer);
        offer.is_protected |= is_its_turn && is_contested;
        Some(QueuedWrite {
            tag: WriteTag::CreateOffer(key.clone()),
            lane: WriteLane::Offer,
            operations: vec![WriteOperation::create_offer(key, spec)],
        })
    }
}

/// Returns what an offer of these resources says about them, their agent and their pool.
pub(crate) fn describe_offer(
    (cache, ledger): (&ObjectCache, &Ledger),
    target: &ChargeTarget,
    pool: &str,
    resources: &Resources,
    now: UnixMillis,
) -> OfferSpec {
    let framework = cache.frameworks.get(&target.framework);
    let agent = cache.agents.get(&target.agent);

    // Only offers to native frameworks carry the agent's labels and missing abilities.
    let is_native = framework.is_some_and(|framework| !framework.is_mesos);
    let described = if is_native { agent } else { None };
    let labels = described.map(|agent| {
        let mut all = agent.attributes.clone();
        all.retain(|key, _| !agent.offered_attributes.contains_key(key));
        all
    });

    OfferSpec {
        framework: target.framework.name.to_string(),
        pool: pool.to_owned(),
        agent: target.agent.to_string(),
        resources: resources.clone().into_regular().to_list(),
        revocable: resources.has_revocable(),
        attributes: agent.map_or_else(BTreeMap::new, |agent| agent.offered_attributes.clone()),
        labels: labels.unwrap_or_default(),
        missing_abilities: described.map_or_else(Vec::new, |agent| agent.abilities.missing_names()),
        reservation: target.source.as_ref().map(ToString::to_string),
        reserved_for: (ledger.account(&target.agent).kept_for(&target.source))
            .map(|task| task.name.to_string()),
        maintenance: agent.and_then(|agent| next_unavailability(ledger, agent, now)),
        run_time: Some(cache.run_time_of(pool)).filter(|run_time| run_time.sets_terms()),
        ..OfferSpec::default()
    }
}

/// Describes the reserved parts of an offer to a Mesos framework.
fn offered_reservations(
    ledger: &Ledger,
    cache: &ObjectCache,
    offer: &TrackedOffer,
) -> Vec<OfferedReservation> {
    let parts = offer.reserved.iter().map(|(key, part)| {
        let held = ledger.account(&offer.target.agent).holds().get(key);
        let object = cache.reservations.get(key);
        OfferedReservation {
            reservation: key.to_string(),
            pool: held.map_or(&offer.pool, |held| &held.pool).to_string(),
            resources: part.to_list(),
            mesos: object
                .map(|reservation| reservation.mesos.clone())
                .unwrap_or_default(),
        }
    });
    parts.collect()
}

/// Returns the Mesos volumes of the offer's namespace and pool on its agent. A volume that is
/// not shared is left out while a task or another offer has it.
fn offerable_volumes(
    ledger: &Ledger,
    offers: &OfferIndex,
    cache: &ObjectCache,
    offer: &TrackedOffer,
) -> Vec<OfferedVolume> {
    let agent = &offer.target.agent;
    let is_offered = |key: &ObjectKey| {
        let mut others = offers.on_agent(agent);
        others.any(|other| {
            let is_settled = other.phase == OfferState::Closed || other.due_charge(cache).1;
            other.volumes.contains(key) && !is_settled
        })
    };
    let here = ledger.account(agent).volumes();
    let own = here.filter(|key| key.namespace == offer.key.namespace);
    let offerable = own.filter_map(|key| {
        let volume = &cache.volumes.get(key)?.object;
        let spec = &volume.spec;
        if spec.mesos.is_none() || !is_within(&offer.pool, &spec.pool) {
            return None;
        }
        let in_use = cache.tasks_on(agent).any(|task| task.mounts(key));
        let size = volume.allocated_size()?.bytes_text();
        (spec.shared || !in_use && !is_offered(key)).then(|| OfferedVolume {
            name: key.name.to_string(),
            spec: VolumeSpec {
                size,
                ..spec.clone()
            },
            in_use,
        })
    });
    offerable.collect()
}

/// Returns the agent's next maintenance window or booking, whichever starts first.
fn next_unavailability(
    ledger: &Ledger,
    agent: &CachedAgent,
    now: UnixMillis,
) -> Option<Maintenance> {
    let first = ledger.account(&agent.name).bookings().first();
    let booked = first.map(|Booking { period, .. }| Maintenance {
        from: Some(txn::condition_time(period.start)),
        until: (period.end < UnixMillis::NEVER).then(|| txn::condition_time(period.end)),
    });
    let windows = Maintenance::next_window(&agent.maintenance, now.ms()).cloned();
    let all = windows.into_iter().chain(booked);
    all.min_by_key(|window| window.from.as_ref().map(|from| from.0))
}
