//! Handles the results of writes that create, rescind or delete offers, or bind tasks.

use super::lifecycle::MIN_FILTER_MS;
use super::{Allocator, OfferState};
use crate::effect::{QueuedWrite, WriteOutcome};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;

/// Backoff for a framework whose offers the server rejects, for example because its namespace is
/// terminating.
const BACKOFF_MS: u64 = 250;

impl Allocator {
    /// Handles the result of creating an offer.
    pub fn on_create_result(
        &mut self,
        key: &ObjectKey,
        result: &WriteOutcome,
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        match result {
            Ok(objects) => {
                let newest = objects.last();
                if let (Some(entry), Some(object)) = (self.offers.get_mut(key), newest) {
                    entry.uid.clone_from(&object.metadata.uid);
                    entry.version = entry.version.max(object.version().unwrap_or(0));
                }
                self.on_opened(key)
            }
            Err(rejection) => {
                tracing::debug!(offer = %key, code = rejection.code, message = rejection.message, "offer creation rejected");
                let Some(entry) = self.offers.get(key) else {
                    return Vec::new();
                };
                self.backoff_until
                    .insert(entry.target.framework.clone(), now_ms + BACKOFF_MS);
                self.close_offer(key);
                self.drop_offer(key);
                Vec::new()
            }
        }
    }

    /// Handles the result of binding tasks.
    pub fn on_bind_result(
        &mut self,
        cache: &ObjectCache,
        keys: &[ObjectKey],
        result: &WriteOutcome,
    ) {
        match result {
            // The watch will report the outcome of a task that is missing here.
            Ok(objects) => {
                for (key, object) in keys.iter().zip(objects) {
                    self.confirm_binding(key, object.version().unwrap_or(0));
                    // The watch event may have arrived before the response.
                    self.resolve_binding(key, cache.tasks.get(key).map(|task| &**task));
                }
            }
            Err(rejection) => {
                tracing::debug!(tasks = ?keys, message = rejection.message, "binding rejected");
                match rejection.code {
                    409 => self.pending_bindings.record_conflict(keys, self.now_ms),
                    _ => self.abandon_bindings(keys),
                }
            }
        }
    }

    /// Handles the result of rescinding an offer. The result is ignored if the watch has meanwhile
    /// shown the offer as accepted or declined.
    pub(crate) fn on_rescind_result(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
        now_ms: u64,
    ) {
        let entry = self.offers.get_mut(key);
        let Some(entry) = entry.filter(|entry| entry.phase == OfferState::Rescinding) else {
            return;
        };
        let agent = entry.target.agent.clone();
        if is_deleted(result) {
            self.close_offer(key);
            self.drop_if_deleted(cache, key);
        } else {
            // The offer was probably accepted or declined, which the watch will report. If not, the
            // rescind is retried.
            entry.phase = OfferState::Open;
            entry.must_rescind = false;
            self.offers.set_expiry(key, now_ms + MIN_FILTER_MS);
        }
        self.update_agent_open(cache, &agent);
    }

    /// Handles the result of deleting a finished offer. If the deletion was rejected (for example,
    /// because a webhook is unavailable), it is retried, because nothing else deletes the object.
    pub fn on_delete_result(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        result: &WriteOutcome,
        now_ms: u64,
    ) {
        if !is_deleted(result) {
            self.removal_retries
                .insert(key.clone(), now_ms + MIN_FILTER_MS);
        } else {
            self.close_offer(key);
            self.drop_if_deleted(cache, key);
        }
    }

    /// Stops tracking a closed offer if the watch reported its deletion before the delete response
    /// arrived.
    fn drop_if_deleted(&mut self, cache: &ObjectCache, key: &ObjectKey) {
        if cache.offers.get(key).is_none() {
            self.drop_offer(key);
        }
    }
}

/// Whether the object is gone, no matter who deleted it.
fn is_deleted(result: &WriteOutcome) -> bool {
    match result {
        Ok(_) => true,
        Err(rejection) => rejection.code == 404,
    }
}
