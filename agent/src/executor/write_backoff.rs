//! `WriteBackoff`: uses the response to a Task object's last status write to decide when the object
//! may be written again.

use crate::task::ReportResponse;

/// Delays the next status write of a Task object.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteBackoff {
    /// The delay ends when the watch shows this resourceVersion of the object, or a later one.
    version: u64,
    until_ms: u64,
    /// The number of consecutive failed writes.
    failures: u32,
}

/// How long to wait for a write to appear in the watch. A write appears within milliseconds unless
/// the watch is broken.
const WATCH_TIMEOUT_MS: u64 = 60_000;

/// Backoff after the first failed write. It doubles with each further failure.
const BACKOFF_MS: u64 = 500;

/// The maximum backoff.
const BACKOFF_MAX_MS: u64 = 30_000;

impl WriteBackoff {
    /// Handles the response to a write that was based on the resourceVersion `version`.
    pub(super) fn on_response(&mut self, version: u64, response: &ReportResponse, now_ms: u64) {
        (self.version, self.until_ms) = match response {
            ReportResponse::Stored { version } => {
                self.failures = 0;
                (*version, now_ms + WATCH_TIMEOUT_MS)
            }
            ReportResponse::Stale | ReportResponse::Refused { .. } | ReportResponse::Gone => {
                let backoff_ms = (BACKOFF_MS << self.failures.min(6)).min(BACKOFF_MAX_MS);
                self.failures = self.failures.saturating_add(1);
                (version + 1, now_ms + backoff_ms)
            }
        };
    }

    /// Returns the earliest time for the object's next write, or `None` if it may be written now.
    pub(super) fn blocked_until(&self, version: u64, now_ms: u64) -> Option<u64> {
        (version < self.version && now_ms < self.until_ms).then_some(self.until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_version_or_the_timeout_ends_the_backoff() {
        let refused = ReportResponse::Refused {
            message: String::new(),
        };
        let mut hold = WriteBackoff::default();
        assert_eq!(hold.blocked_until(1, 0), None);
        hold.on_response(5, &refused, 100);
        assert_eq!(hold.blocked_until(5, 100), Some(600));
        assert_eq!(
            (hold.blocked_until(6, 100), hold.blocked_until(5, 600)),
            (None, None)
        );
        hold.on_response(5, &ReportResponse::Stale, 600);
        assert_eq!(hold.blocked_until(5, 600), Some(1_600), "longer each time");
        hold.on_response(6, &ReportResponse::Stored { version: 9 }, 2_000);
        assert!(hold.blocked_until(8, 2_000).is_some(), "not seen yet");
        assert_eq!(hold.blocked_until(9, 2_000), None);
    }
}
