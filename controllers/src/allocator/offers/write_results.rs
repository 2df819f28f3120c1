//! Handles the results of writes that create, rescind or delete offers.

use super::OfferTracker;
use super::lifecycle::MIN_FILTER;
use crate::allocator::accounts::Accounts;
use crate::allocator::externals::ExternalFrameworks;
use crate::effect::{QueuedWrite, WriteOutcome};
use crate::model::{ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferState;

const HTTP_NOT_FOUND: u16 = 404;

impl OfferTracker {
    /// Handles the result of creating an offer.
    pub(crate) fn on_create_result(
        &mut self,
        accounts: &mut Accounts,
        externals: &mut ExternalFrameworks,
        key: &ObjectKey,
        result: &WriteOutcome,
        now: UnixMillis,
    ) -> Vec<QueuedWrite> {
        match result {
            Ok(objects) => {
                let newest = objects.last();
                if let Some(offer) = self.index.get_mut(key)
                    && let Some(object) = newest
                {
                    offer.uid.clone_from(&object.metadata.uid);
                    offer.version = offer.version.max(object.version().unwrap_or(0));
                }
                self.on_opened(key)
            }
            Err(rejection) => {
                tracing::debug!(offer = %key, code = rejection.code, message = rejection.message, "offer creation rejected");
                let Some(offer) = self.index.get(key) else {
                    return Vec::new();
                };
                externals.on_offer_rejected(&offer.target.framework, now);
                self.close_offer(accounts, key);
                self.index.remove(key);
                Vec::new()
            }
        }
    }

    /// Handles the result of rescinding an offer. The result is ignored if the watch has meanwhile
    /// shown the offer as accepted or declined. Otherwise returns the offer's agent.
    pub(crate) fn on_rescind_result(
        &mut self,
        accounts: &mut Accounts,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
        now: UnixMillis,
    ) -> Option<ObjectName> {
        let offer = self.index.get_mut(key)?;
        if offer.phase != OfferState::Rescinding {
            return None;
        }

        let agent = offer.target.agent.clone();
        if is_deleted(result) {
            self.close_offer(accounts, key);
            self.drop_if_deleted(cache, key);
        } else {
            // The offer was probably accepted or declined, which the watch will report. If not, the
            // rescind is retried.
            offer.phase = OfferState::Open;
            offer.must_rescind = false;
            self.index.set_expiry(key, now + MIN_FILTER);
        }
        Some(agent)
    }

    /// Handles the result of deleting a finished offer. If the deletion was rejected (for example,
    /// because a webhook is unavailable), it is retried, because nothing else deletes the object.
    pub(crate) fn on_delete_result(
        &mut self,
        accounts: &mut Accounts,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
        now: UnixMillis,
    ) {
        if !is_deleted(result) {
            self.removal_retries.insert(key.clone(), now + MIN_FILTER);
        } else {
            self.close_offer(accounts, key);
            self.drop_if_deleted(cache, key);
        }
    }

    /// Stops tracking a closed offer if the watch reported its deletion before the delete response
    /// arrived.
    fn drop_if_deleted(&mut self, cache: &ObjectCache, key: &ObjectKey) {
        if cache.offers.get(key).is_none() {
            self.index.remove(key);
        }
    }
}

/// Whether the object is gone, no matter who deleted it.
fn is_deleted(result: &WriteOutcome) -> bool {
    match result {
        Ok(_) => true,
        Err(rejection) => rejection.code == HTTP_NOT_FOUND,
    }
}
