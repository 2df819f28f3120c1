//! The offer lifecycle: opened; accepted, declined or rescinded; settled; deleted.

use std::collections::BTreeMap;

use manifests::kinds::{Launched, OfferOutcome, OfferPhase};
use manifests::resources::Resources;

use super::{Allocator, OfferState, TrackedOffer};
use crate::effect::{QueuedWrite, WriteTag};
use crate::ledger::ChargeTarget;
use crate::model::{CachedOffer, ObjectKey};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::txn;

/// Minimum duration of the decline filter for an unused offer. It gives other frameworks a turn,
/// and keeps a framework that declines everything from causing a busy loop. Mesos's filters also
/// last at least one second.
pub(super) const MIN_FILTER_MS: u64 = 1_000;

/// How long a new leader waits for the offers of the previous one to be rescinded.
const INHERITED_WAIT_MS: u64 = 1_000;

impl Allocator {
    /// Handles a change of an Offer object.
    pub(crate) fn observe_offer(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedOffer>,
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        match (&delta.new, &delta.old) {
            (Some(offer), _) => self.on_offer_update(cache, offer, now_ms),
            (None, Some(offer)) => self.on_offer_deleted(cache, &offer.key),
            (None, None) => Vec::new(),
        }
    }

    fn on_offer_update(
        &mut self,
        cache: &ObjectCache,
        offer: &CachedOffer,
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        if self.offers.get(&offer.key).is_none() {
            if offer.key.name.starts_with(&self.offer_name_prefix) {
                // A stale watch event for one of this run's offers that is already finished.
                return Vec::new();
            }
            self.adopt(offer);
        }
        let Some(entry) = self.offers.get_mut(&offer.key) else {
            return Vec::new();
        };
        entry.uid.clone_from(&offer.meta.uid);
        entry.version = entry.version.max(offer.meta.version);
        let mut writes = match (offer.phase, entry.may_be_accepted()) {
            (OfferPhase::Open, true) => self.on_opened(&offer.key),
            (OfferPhase::Accepted, true) => match &offer.accepted_with {
                Some(whole) => self.on_merged(cache, offer, whole),
                None => {
                    entry.resources.clone_from(&offer.resources);
                    entry.conversions.clone_from(&offer.conversions);
                    entry.accepted_by.clone_from(&offer.accepted_by);
                    let launched = &offer.launched;
                    let version = offer.meta.version;
                    self.on_accepted(
                        cache,
                        &offer.key,
                        launched,
                        version,
                        offer.refuse_ms,
                        now_ms,
                    )
                }
            },
            (OfferPhase::Declined, true) => self.on_declined(offer, now_ms),
            // The offer is already accepted or closed, so this watch event is stale or repeats what
            // a write response already reported.
            (OfferPhase::Open | OfferPhase::Accepted | OfferPhase::Declined, false) => Vec::new(),
        };
        writes.extend(self.recharge(cache, &offer.key));
        self.update_agent_open(cache, &offer.agent);
        writes
    }

    /// Starts tracking an offer from an earlier leadership term. The offer is charged in full, and
    /// is rescinded before its agent is used again.
    fn adopt(&mut self, offer: &CachedOffer) {
        let target = ChargeTarget {
            framework: offer.framework.clone(),
            pool: Some(offer.pool.clone()),
            agent: offer.agent.clone(),
            source: offer.reservation.clone(),
        };
        self.offers.insert(TrackedOffer {
            uid: offer.meta.uid.clone(),
            version: offer.meta.version,
            shared_with: offer.shared_with.clone(),
            resources: offer.resources.clone(),
            reserved: offer.reserved.clone(),
            phase: OfferState::Open,
            is_current_term: false,
            must_rescind: true,
            ..TrackedOffer::new(offer.key.clone(), target, offer.pool.clone())
        });
    }

    /// Delays a new leader's first round. Agents with inherited offers are closed, so tasks would crowd on the others.
    pub(crate) const fn await_inherited_offers(&mut self) {
        self.inherited_until_ms = Some(self.now_ms + INHERITED_WAIT_MS);
    }

    /// Proposed → Open. Rescinds the offer if that was requested in the meantime.
    pub(super) fn on_opened(&mut self, key: &ObjectKey) -> Vec<QueuedWrite> {
        let Some(entry) = self.offers.get_mut(key) else {
            return Vec::new();
        };
        if entry.phase == OfferState::Proposed {
            entry.phase = OfferState::Open;
        }
        if !entry.must_rescind {
            return Vec::new();
        }
        self.rescind(key).into_iter().collect()
    }

    /// Open or Rescinding → Accepted.
    pub(super) fn on_accepted(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        launched: &[Launched],
        version: u64,
        refuse_ms: u64,
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        self.abandon_displacing(key);
        let touched = self.offers.accept(key, version, launched);
        if let Some(entry) = self.offers.get_mut(key) {
            let is_unused = launched.is_empty() && entry.conversions.is_empty();
            let min_ms = if is_unused { MIN_FILTER_MS } else { 0 };
            let until = now_ms.saturating_add(refuse_ms.max(min_ms));
            let filter_key = entry.filter_key();
            if !is_unused {
                self.filters.record_accept(&filter_key.0, &entry.pool);
            }
            self.filters.add(
                filter_key,
                &entry.target.source,
                entry.remainder(cache),
                until,
            );
            entry.filter_until_ms = until;
            let outcome = if is_unused {
                OfferOutcome::Declined
            } else {
                OfferOutcome::Accepted
            };
            self.record_outcome(key, outcome, until);
        }
        touched
            .iter()
            .filter_map(|offer| self.recharge(cache, offer))
            .collect()
    }

    /// Open or Rescinding → Closed. The offer was accepted together with the offer `main`. `main`
    /// carries the charge for both offers until its launched tasks are observed.
    fn on_merged(
        &mut self,
        cache: &ObjectCache,
        offer: &CachedOffer,
        main: &ObjectKey,
    ) -> Vec<QueuedWrite> {
        self.abandon_displacing(&offer.key);
        let source = |key| self.offers.get(key).map(|it| &it.target.source);
        if source(&offer.key) != source(main) {
            self.make_source_a_part(&offer.key);
            self.make_source_a_part(main);
        }
        self.offers.merge(&offer.key, main);
        let writes = [self.discard(&offer.key), self.recharge(cache, main)];
        writes.into_iter().flatten().collect()
    }

    /// Lets an offer of one reservation be merged with those of other sources. It must then be charged again.
    fn make_source_a_part(&mut self, key: &ObjectKey) {
        self.charge_offer(key, &Resources::default());
        if let Some(offer) = self.offers.get_mut(key)
            && let Some(source) = offer.target.source.take()
        {
            offer.reserved.insert(source, offer.resources.clone());
        }
    }

    /// Open or Rescinding → Closed.
    fn on_declined(&mut self, offer: &CachedOffer, now_ms: u64) -> Vec<QueuedWrite> {
        if let Some(entry) = self.offers.get(&offer.key) {
            let refuse_ms = offer.refuse_ms.max(MIN_FILTER_MS);
            let refuse_ms =
                self.filters
                    .record_decline(&entry.target.framework, &entry.pool, refuse_ms);
            let until = now_ms.saturating_add(refuse_ms);
            self.filters.add(
                entry.filter_key(),
                &entry.target.source,
                offer.resources.clone(),
                until,
            );
            self.record_outcome(&offer.key, OfferOutcome::Declined, until);
        }
        self.discard(&offer.key).into_iter().collect()
    }

    /// Records how an offer ended in the history of its framework.
    fn record_outcome(&mut self, key: &ObjectKey, outcome: OfferOutcome, filter_until_ms: u64) {
        if let Some(offer) = self.offers.get(key)
            && let Some(history) = self.demands.history(offer.framework())
        {
            history.record_outcome(offer, outcome, filter_until_ms, self.now_ms);
        }
    }

    /// Closes a declined or merged offer and deletes its object.
    fn discard(&mut self, key: &ObjectKey) -> Option<QueuedWrite> {
        self.close_offer(key);
        self.delete_settled(key)
    }

    /// Any phase → Closed. Releases the charge.
    pub(super) fn close_offer(&mut self, key: &ObjectKey) {
        if self.offers.close(key).is_some() {
            self.abandon_launches(key);
            self.charge_offer(key, &Resources::default());
        }
    }

    /// Returns the write that deletes a settled offer, or `None` if the deletion was already
    /// requested.
    pub(super) fn delete_settled(&mut self, key: &ObjectKey) -> Option<QueuedWrite> {
        let entry = self.offers.get_mut(key).filter(|entry| !entry.removing)?;
        entry.removing = true;
        Some(delete_write(entry))
    }

    /// Retries the rejected deletions whose backoff has expired.
    fn retry_removals(&mut self, now_ms: u64) -> Vec<QueuedWrite> {
        let unremoved = std::mem::take(&mut self.removal_retries).into_iter();
        let (due, later): (BTreeMap<_, _>, _) = unremoved.partition(|(_, at_ms)| *at_ms <= now_ms);
        self.removal_retries = later;
        let left = due.keys().filter_map(|key| self.offers.get(key));
        left.map(delete_write).collect()
    }

    /// Handles the deletion of an Offer object.
    fn on_offer_deleted(&mut self, cache: &ObjectCache, key: &ObjectKey) -> Vec<QueuedWrite> {
        let Some(entry) = self.offers.get_mut(key) else {
            return Vec::new();
        };
        let unsettled =
            matches!(entry.phase, OfferState::Accepted(_)) && !entry.due_charge(cache).1;
        if unsettled {
            // Another client deleted the offer. The offer stays charged until its launched tasks
            // are observed.
            entry.uid = String::new();
            return Vec::new();
        }
        let agent = entry.target.agent.clone();
        self.close_offer(key);
        self.drop_offer(key);
        self.update_agent_open(cache, &agent);
        Vec::new()
    }

    pub(super) fn drop_offer(&mut self, key: &ObjectKey) {
        self.offers.remove(key);
    }

    /// Marks these offers for rescinding, and rescinds those that are already open.
    pub(crate) fn rescind_all(&mut self, unwanted: Vec<ObjectKey>) -> Vec<QueuedWrite> {
        let mut writes = Vec::new();
        for key in unwanted {
            if let Some(entry) = self.offers.get_mut(&key).filter(|e| e.may_be_accepted()) {
                if !std::mem::replace(&mut entry.must_rescind, true)
                    && entry.phase != OfferState::Rescinding
                {
                    self.record_outcome(&key, OfferOutcome::Rescinded, 0);
                }
                writes.extend(self.rescind(&key));
            }
        }
        writes
    }

    /// Open → Rescinding. Deletes the object on condition that it is unchanged.
    pub(super) fn rescind(&mut self, key: &ObjectKey) -> Option<QueuedWrite> {
        let entry = self
            .offers
            .get_mut(key)
            .filter(|entry| entry.phase == OfferState::Open)?;
        entry.phase = OfferState::Rescinding;
        let version = Some(entry.version).filter(|version| *version > 0);
        let operation = txn::delete("offers", key, &entry.uid, version);
        Some(QueuedWrite::background(
            WriteTag::Rescind(key.clone()),
            vec![operation],
        ))
    }

    /// Rescinds expired offers and offers from earlier leadership terms. Also expires decline
    /// filters and backoffs, and retries failed deletions.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Vec<QueuedWrite> {
        self.inherited_until_ms.take_if(|until_ms| {
            *until_ms <= now_ms || !self.offers.iter().any(TrackedOffer::may_be_accepted)
        });
        let mut over = Vec::new();
        for key in self.offers.pop_expired(now_ms) {
            let Some(entry) = self.offers.get(&key) else {
                continue;
            };
            match entry.phase {
                OfferState::Open => {
                    if entry.is_current_term && !entry.must_rescind {
                        let until = now_ms + MIN_FILTER_MS;
                        self.filters.add(
                            entry.filter_key(),
                            &entry.target.source,
                            entry.resources.clone(),
                            until,
                        );
                        self.record_outcome(&key, OfferOutcome::Expired, until);
                    }
                    over.push(key);
                }
                // The create request is still in flight.
                OfferState::Proposed => self.offers.set_expiry(&key, now_ms + MIN_FILTER_MS),
                // An object that was deleted before the acceptance was observed never appears.
                OfferState::Accepted(_) => {
                    self.offers
                        .get_mut(&key)
                        .into_iter()
                        .for_each(|entry| entry.conversions.clear());
                    self.changed_offers.insert(key);
                }
                OfferState::Rescinding | OfferState::Closed => {}
            }
        }
        // Mark only the expired filter's agent as changed, so that other agents need not be
        // rechecked.
        for (_, _, agent) in self.filters.expire(now_ms) {
            self.ledger.mark_changed(&agent);
            self.dirty = true;
        }
        for agent in self.external_state.expire(now_ms) {
            self.ledger.mark_changed(&agent);
        }
        let backoff_count = self.backoff_until.len();
        self.backoff_until.retain(|_, until| *until > now_ms);
        if self.backoff_until.len() < backoff_count {
            self.external_state.revive_all();
            self.freed = true;
        }
        // Force a round. Otherwise no offers would be made, and the expired timer would keep waking
        // the core.
        self.dirty |= self.external_state.take_expired_backoff(now_ms);
        self.dirty |= self.external_state.expire_refusals(now_ms);
        let mut writes = self.retry_removals(now_ms);
        writes.extend(over.iter().filter_map(|key| self.rescind(key)));
        writes
    }

    /// After the Offers have been listed, stops tracking closed offers whose objects no longer
    /// exist.
    pub(crate) fn on_offers_listed(&mut self, cache: &ObjectCache) {
        let out =
            |e: &&TrackedOffer| e.phase == OfferState::Closed && cache.offers.get(&e.key).is_none();
        let out: Vec<ObjectKey> = self
            .offers
            .iter()
            .filter(out)
            .map(|e| e.key.clone())
            .collect();
        for key in &out {
            self.drop_offer(key);
        }
    }
}

fn delete_write(entry: &TrackedOffer) -> QueuedWrite {
    let operation = txn::delete("offers", &entry.key, &entry.uid, None);
    QueuedWrite::background(WriteTag::DeleteOffer(entry.key.clone()), vec![operation])
}
