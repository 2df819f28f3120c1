//! Takes offers back: on request, when they expire, and when an earlier leader made them.
//!
//! To rescind an offer is to delete its object. The framework's accept may commit first, so the offer
//! stays charged until the outcome is known.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::OfferOutcome;

use super::OfferTracker;
use super::lifecycle::MIN_FILTER;
use crate::demand::Demands;
use crate::effect::{QueuedWrite, WriteTag};
use crate::model::ObjectKey;
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferState, TrackedOffer};
use crate::txn;

/// How long a new leader waits for the offers of the previous one to be rescinded.
const INHERITED_WAIT: Span = Span::from_secs(1);

impl OfferTracker {
    /// Rescinds these offers. One that is still being created is rescinded as soon as it is open.
    pub(crate) fn rescind_all(
        &mut self,
        demands: &mut Demands,
        unwanted: Vec<ObjectKey>,
        now: UnixMillis,
    ) -> Vec<QueuedWrite> {
        let mut writes = Vec::new();
        for key in unwanted {
            let Some(offer) = self.index.get_mut(&key) else {
                continue;
            };
            if !offer.may_be_accepted() {
                continue;
            }

            let is_first_request = !offer.must_rescind && offer.phase != OfferState::Rescinding;
            offer.must_rescind = true;
            if is_first_request {
                self.record_outcome(
                    demands,
                    &key,
                    OfferOutcome::Rescinded,
                    UnixMillis::EPOCH,
                    now,
                );
            }
            writes.extend(self.rescind(&key));
        }
        writes
    }

    /// Open → Rescinding. Deletes the object on condition that it is unchanged.
    pub(super) fn rescind(&mut self, key: &ObjectKey) -> Option<QueuedWrite> {
        let offer = self
            .index
            .get_mut(key)
            .filter(|offer| offer.phase == OfferState::Open)?;
        offer.phase = OfferState::Rescinding;
        let version = Some(offer.version).filter(|version| *version > 0);
        let operation = txn::delete("offers", key, &offer.uid, version);
        Some(QueuedWrite::background(
            WriteTag::Rescind(key.clone()),
            vec![operation],
        ))
    }

    /// Delays a new leader's first round. Agents with inherited offers are closed, so tasks would crowd on the others.
    pub(crate) fn await_inherited_offers(&mut self, now: UnixMillis) {
        self.inherited_until = Some(now + INHERITED_WAIT);
    }

    /// Whether rounds still wait for the offers of an earlier leader to be rescinded.
    pub(crate) const fn awaits_inherited_offers(&self) -> bool {
        self.inherited_until.is_some()
    }

    /// Rescinds expired offers and those of earlier leaders, and retries failed deletions.
    pub(crate) fn expire(&mut self, demands: &mut Demands, now: UnixMillis) -> Vec<QueuedWrite> {
        if let Some(until) = self.inherited_until
            && (until <= now || !self.index.iter().any(TrackedOffer::may_be_accepted))
        {
            self.inherited_until = None;
        }

        let mut expired = Vec::new();
        for key in self.index.pop_expired(now) {
            let Some(offer) = self.index.get_mut(&key) else {
                continue;
            };
            match offer.phase {
                OfferState::Open => {
                    // The framework has ignored the offer. Treat that as a short decline, so that other
                    // frameworks get the resources first.
                    if offer.is_current_term && !offer.must_rescind {
                        let until = now + MIN_FILTER;
                        self.filters.add(
                            offer.filter_key(),
                            &offer.target.source,
                            offer.resources.clone(),
                            until,
                        );
                        self.record_outcome(demands, &key, OfferOutcome::Expired, until, now);
                    }
                    expired.push(key);
                }
                // The create request is still in flight, so there is nothing to delete yet.
                OfferState::Proposed => self.index.set_expiry(&key, now + MIN_FILTER),
                // A Reservation or Volume of the accept may have been deleted before the accept was observed.
                // Stop waiting for it, or the offer would never settle.
                OfferState::Accepted(_) => {
                    offer.conversions.clear();
                    self.changed_offers.insert(key);
                }
                OfferState::Rescinding | OfferState::Closed => {}
            }
        }

        let mut writes = self.retry_removals(now);
        writes.extend(expired.iter().filter_map(|key| self.rescind(key)));
        writes
    }
}
