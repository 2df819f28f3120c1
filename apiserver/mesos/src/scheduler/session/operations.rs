//! Delivers the results of offer operations until the framework acknowledges them.

use stoa_manifests::kinds::Framework;
use stoa_mesos_types::message::OfferOperationStatus;

use super::{RESEND_INITIAL_MS, RESEND_MAX_MS, SchedulerSession, SentUpdate, SessionEffect};
use crate::scheduler::events;

impl SchedulerSession {
    /// Sends the results that are new in the Framework's status.
    pub(crate) fn on_operation_results(
        &mut self,
        framework: &Framework,
        now_ms: u64,
    ) -> Vec<SessionEffect> {
        let stored = framework.status.iter().flat_map(|it| &it.operations);
        let stored = Vec::from_iter(stored.map(|result| {
            let uuid = OfferOperationStatus::from(result.clone()).uuid;
            (result, uuid.unwrap_or_default().0)
        }));
        self.operations
            .retain(|(_, sent)| stored.iter().any(|(_, uuid)| *uuid == sent.uuid));
        for (result, uuid) in stored {
            if !self.operations.iter().any(|(_, sent)| sent.uuid == uuid) {
                let sent = SentUpdate {
                    uuid,
                    resend_at_ms: now_ms,
                    backoff_ms: RESEND_INITIAL_MS,
                };
                self.operations.push((result.clone(), sent));
            }
        }
        self.send_operation_results(now_ms)
    }

    /// Sends the results that are due.
    pub(super) fn send_operation_results(&mut self, now_ms: u64) -> Vec<SessionEffect> {
        let due = self
            .operations
            .iter_mut()
            .filter(|(_, sent)| sent.resend_at_ms <= now_ms);
        let events = due.map(|(result, sent)| {
            sent.resend_at_ms = now_ms + sent.backoff_ms;
            sent.backoff_ms = RESEND_MAX_MS.min(sent.backoff_ms * 2);
            SessionEffect::Send(events::operation_update(result))
        });
        events.collect()
    }
}
