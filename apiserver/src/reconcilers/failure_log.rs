//! Throttled logging of reconcile failures. They are retried every second, but logged only at first
//! and then occasionally.

use std::collections::BTreeSet;

use stoa_log_throttle::LogThrottle;
use stoa_objects::status::StatusError;
use tokio::time::Instant;

/// The keys that one reconciler failed on at its last attempt.
#[derive(Debug, Default)]
pub(super) struct ReconcileFailureLog {
    failing: BTreeSet<String>,
    throttle: LogThrottle,
}

impl ReconcileFailureLog {
    /// Records the outcome for a key, and logs it if a line is due.
    pub(super) fn record(&mut self, reconciler: &str, item: &str, failure: Option<&StatusError>) {
        let now = Instant::now().into_std();
        match failure {
            // Expected when another write was faster or the object is being deleted.
            Some(failure) if matches!(failure.code(), 403 | 404 | 409) => {
                tracing::debug!(reconciler, item, %failure, "reconcile failed; will retry");
            }
            Some(failure) => {
                self.failing.insert(item.to_owned());
                if let Some(lasts) = self.throttle.observe((), now) {
                    let failing = self.failing.len();
                    let lasts_s = lasts.as_secs();
                    tracing::warn!(reconciler, item, %failure, failing, lasts_s, "could not be reconciled; trying again");
                }
            }
            None => {
                if self.failing.remove(item)
                    && self.failing.is_empty()
                    && let Some(lasted) = self.throttle.clear(now)
                {
                    let lasted_s = lasted.as_secs();
                    tracing::info!(
                        reconciler,
                        lasted_s,
                        "all items that were failing have now been reconciled"
                    );
                }
            }
        }
    }
}
