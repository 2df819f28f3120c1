//! The offer lifecycle: opened; accepted, declined or rescinded; settled; deleted.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{OfferOutcome, OfferPhase};
use stoa_manifests::resources::Resources;

use super::{OfferContext, OfferTracker};
use crate::allocator::accounts::Accounts;
use crate::demand::Demands;
use crate::effect::{QueuedWrite, WriteTag};
use crate::ledger::ChargeTarget;
use crate::model::{CachedOffer, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferState, TrackedOffer};
use crate::txn;

/// Minimum duration of the decline filter for an unused offer. It gives other frameworks a turn,
/// and keeps a framework that declines everything from causing a busy loop. Mesos's filters also
/// last at least one second.
pub(super) const MIN_FILTER: Span = Span::from_secs(1);

impl OfferTracker {
    /// Whether this is a late watch event for one of this run's offers that is already finished.
    pub(crate) fn is_stale(&self, offer: &CachedOffer) -> bool {
        self.index.get(&offer.key).is_none() && offer.key.name.starts_with(&self.name_prefix)
    }

    /// Handles a version of an Offer object that is not stale.
    pub(crate) fn on_offer_update(
        &mut self,
        context: &mut OfferContext<'_>,
        offer: &CachedOffer,
    ) -> Vec<QueuedWrite> {
        // An offer that this run has not made is from an earlier leader.
        if !offer.key.name.starts_with(&self.name_prefix) && self.index.get(&offer.key).is_none() {
            self.adopt(offer);
        }
        let Some(tracked) = self.index.get_mut(&offer.key) else {
            return Vec::new();
        };
        tracked.uid.clone_from(&offer.meta.uid);
        tracked.version = tracked.version.max(offer.meta.version);

        let mut writes = match (offer.phase, tracked.may_be_accepted()) {
            (OfferPhase::Open, true) => self.on_opened(&offer.key),
            (OfferPhase::Accepted, true) => match &offer.accepted_with {
                Some(whole) => self.on_merged(context, offer, whole),
                None => {
                    tracked.resources.clone_from(&offer.resources);
                    tracked.conversions.clone_from(&offer.conversions);
                    tracked.accepted_by.clone_from(&offer.accepted_by);
                    self.on_accepted(context, offer)
                }
            },
            (OfferPhase::Declined, true) => self.on_declined(context, offer),
            // The offer is already accepted or closed, so this watch event is stale or repeats what
            // a write response already reported.
            (OfferPhase::Open | OfferPhase::Accepted | OfferPhase::Declined, false) => Vec::new(),
        };
        writes.extend(self.recharge(context, &offer.key));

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
        self.index.insert(TrackedOffer {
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

    /// Proposed → Open. Rescinds the offer if that was requested in the meantime.
    pub(super) fn on_opened(&mut self, key: &ObjectKey) -> Vec<QueuedWrite> {
        let Some(tracked) = self.index.get_mut(key) else {
            return Vec::new();
        };
        if tracked.phase == OfferState::Proposed {
            tracked.phase = OfferState::Open;
        }
        if !tracked.must_rescind {
            return Vec::new();
        }
        self.rescind(key).into_iter().collect()
    }

    /// Open or Rescinding → Accepted.
    fn on_accepted(
        &mut self,
        context: &mut OfferContext<'_>,
        offer: &CachedOffer,
    ) -> Vec<QueuedWrite> {
        let CachedOffer { key, launched, .. } = offer;
        context.bindings.abandon_displacing(context.accounts, key);
        let touched = self.index.accept(key, offer.meta.version, launched);
        if let Some(tracked) = self.index.get_mut(key) {
            // An accept that uses nothing is a decline, and gets the minimum filter. Otherwise the
            // rest of the offer is filtered only for as long as the framework asks.
            let is_unused =
                launched.is_empty() && tracked.conversions.is_empty() && tracked.waiting.is_none();
            let min = if is_unused { MIN_FILTER } else { Span::ZERO };
            let until = context.now.saturating_add(offer.refuse_for.max(min));
            let filter_key = tracked.filter_key();
            if !is_unused {
                self.filters.record_accept(&filter_key.0, &tracked.pool);
            }
            self.filters.add(
                filter_key,
                &tracked.target.source,
                tracked.remainder(context.cache),
                until,
            );
            tracked.filter_until = until;

            let outcome = if is_unused {
                OfferOutcome::Declined
            } else {
                OfferOutcome::Accepted
            };
            self.record_outcome(context.demands, key, outcome, until, context.now);
        }
        touched
            .iter()
            .filter_map(|offer| self.recharge(context, offer))
            .collect()
    }

    /// Open or Rescinding → Closed. The offer was accepted together with the offer `main`. `main`
    /// carries the charge for both offers until its launched tasks are observed.
    fn on_merged(
        &mut self,
        context: &mut OfferContext<'_>,
        offer: &CachedOffer,
        main: &ObjectKey,
    ) -> Vec<QueuedWrite> {
        context
            .bindings
            .abandon_displacing(context.accounts, &offer.key);

        // An offer has one source. To merge offers of different ones, each reservation becomes a
        // reserved part.
        let source = |key| self.index.get(key).map(|offer| &offer.target.source);
        if source(&offer.key) != source(main) {
            self.make_source_a_part(context.accounts, &offer.key);
            self.make_source_a_part(context.accounts, main);
        }
        self.index.merge(&offer.key, main);
        let writes = [
            self.discard(context.accounts, &offer.key),
            self.recharge(context, main),
        ];
        writes.into_iter().flatten().collect()
    }

    /// Open or Rescinding → Closed.
    fn on_declined(
        &mut self,
        context: &mut OfferContext<'_>,
        offer: &CachedOffer,
    ) -> Vec<QueuedWrite> {
        if let Some(tracked) = self.index.get(&offer.key) {
            let refuse_for = offer.refuse_for.max(MIN_FILTER);
            let refuse_for =
                self.filters
                    .record_decline(&tracked.target.framework, &tracked.pool, refuse_for);
            let until = context.now.saturating_add(refuse_for);
            self.filters.add(
                tracked.filter_key(),
                &tracked.target.source,
                offer.resources.clone(),
                until,
            );
            self.record_outcome(
                context.demands,
                &offer.key,
                OfferOutcome::Declined,
                until,
                context.now,
            );
        }
        self.discard(context.accounts, &offer.key)
            .into_iter()
            .collect()
    }

    /// Moves the offer's reservation from its `source` to its `reserved` parts, so that it can be
    /// merged with offers from other sources. This releases its charge, so the caller must recharge
    /// it.
    fn make_source_a_part(&mut self, accounts: &mut Accounts, key: &ObjectKey) {
        self.charge_offer(accounts, key, &Resources::default());
        if let Some(offer) = self.index.get_mut(key)
            && let Some(source) = offer.target.source.take()
        {
            offer.reserved.insert(source, offer.resources.clone());
        }
    }

    /// Records how an offer ended in the history of its framework.
    pub(super) fn record_outcome(
        &self,
        demands: &mut Demands,
        key: &ObjectKey,
        outcome: OfferOutcome,
        filter_until: UnixMillis,
        now: UnixMillis,
    ) {
        if let Some(offer) = self.index.get(key)
            && let Some(history) = demands.history(offer.framework())
        {
            history.record_outcome(offer, outcome, filter_until, now);
        }
    }

    /// Closes a declined or merged offer and deletes its object.
    fn discard(&mut self, accounts: &mut Accounts, key: &ObjectKey) -> Option<QueuedWrite> {
        self.close_offer(accounts, key);
        self.delete_settled(key)
    }

    /// Any phase → Closed. Releases the charge.
    pub(super) fn close_offer(&mut self, accounts: &mut Accounts, key: &ObjectKey) {
        if self.index.close(key).is_some() {
            self.abandon_launches(accounts, key);
            self.charge_offer(accounts, key, &Resources::default());
        }
    }

    /// Returns the write that deletes a settled offer, or `None` if the deletion was already
    /// requested.
    pub(super) fn delete_settled(&mut self, key: &ObjectKey) -> Option<QueuedWrite> {
        let tracked = self
            .index
            .get_mut(key)
            .filter(|tracked| !tracked.removing)?;
        tracked.removing = true;
        Some(delete_write(tracked))
    }

    /// Retries the rejected deletions whose backoff has expired.
    pub(super) fn retry_removals(&mut self, now: UnixMillis) -> Vec<QueuedWrite> {
        let unremoved = std::mem::take(&mut self.removal_retries).into_iter();
        let (due, later): (BTreeMap<_, _>, _) = unremoved.partition(|(_, at)| *at <= now);
        self.removal_retries = later;
        let left = due.keys().filter_map(|key| self.index.get(key));
        left.map(delete_write).collect()
    }

    /// Handles the deletion of an Offer object. Returns its agent if that has ended the offer.
    pub(crate) fn on_offer_deleted(
        &mut self,
        accounts: &mut Accounts,
        cache: &ObjectCache,
        key: &ObjectKey,
    ) -> Option<ObjectName> {
        let tracked = self.index.get_mut(key)?;
        let unsettled =
            matches!(tracked.phase, OfferState::Accepted(_)) && !tracked.due_charge(cache).1;
        if unsettled {
            // Another client deleted the offer. The offer stays charged until its launched tasks
            // are observed.
            tracked.uid = String::new();
            return None;
        }
        let agent = tracked.target.agent.clone();
        self.close_offer(accounts, key);
        self.index.remove(key);
        Some(agent)
    }

    /// After the Offers have been listed, stops tracking closed offers whose objects no longer
    /// exist.
    pub(crate) fn on_offers_listed(&mut self, cache: &ObjectCache) {
        let gone: Vec<ObjectKey> = self
            .index
            .iter()
            .filter(|offer| {
                offer.phase == OfferState::Closed && cache.offers.get(&offer.key).is_none()
            })
            .map(|offer| offer.key.clone())
            .collect();
        for key in &gone {
            self.index.remove(key);
        }
    }
}

fn delete_write(tracked: &TrackedOffer) -> QueuedWrite {
    let operation = txn::delete("offers", &tracked.key, &tracked.uid, None);
    QueuedWrite::background(WriteTag::DeleteOffer(tracked.key.clone()), vec![operation])
}
