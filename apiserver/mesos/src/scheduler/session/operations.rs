//! Delivers the results of offer operations until the framework acknowledges them.

use manifests::kinds::Framework;

use super::{RESEND_INITIAL_MS, RESEND_MAX_MS, SchedulerSession, SentUpdate, SessionEffect};
use crate::scheduler::events;

impl SchedulerSession {
    /// Sends the results that are new in the Framework's status.
    pub(crate) fn on_operation_results(
        &mut self,
        framework: &Framework,
        now_ms: u64,
    ) -> Vec<SessionEffect> {
        let stored = framework
            .status
            .as_ref()
            .map_or(&[][..], |status| &status.operations);
        self.operations
            .retain(|(_, sent)| stored.iter().any(|one| one["uuid"]["value"] == sent.uuid));
        for result in stored {
            let uuid = result["uuid"]["value"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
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
