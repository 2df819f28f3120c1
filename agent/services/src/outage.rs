//! `OutageReports`: when to report that an address is not served, and that it is served again.
//!
//! `stoa why` lists an outage while its warning is recent and no Normal event has followed it. The
//! events of one outage have the same `fieldPath`; the other events of this crate have none.

use std::time::{Duration, Instant};

use stoa_client::recorder::EventReport;

/// `stoa why` ignores a warning that has not been repeated for three of these intervals.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20);

/// The failures of one address.
#[derive(Debug, Default)]
pub(crate) struct OutageReports {
    failures_in_a_row: u32,
    warned_at: Option<Instant>,
    /// Whether the last event was a warning.
    is_open: bool,
}

impl OutageReports {
    /// Counts a failure. Returns true if a warning is due, which needs more than `quiet` in a row.
    pub(crate) fn fail(&mut self, quiet: u32, now: Instant) -> bool {
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        let is_due = self.failures_in_a_row > quiet
            && self.warned_at.is_none_or(|at| now >= at + REFRESH_INTERVAL);
        if is_due {
            self.warned_at = Some(now);
            self.is_open = true;
        }
        is_due
    }

    /// Ends the outage. Returns true if it was reported, so that its end must be.
    pub(crate) fn end(&mut self) -> bool {
        self.failures_in_a_row = 0;
        std::mem::take(&mut self.is_open)
    }
}

/// Marks an event as one about the outage of this part of its object.
pub(crate) fn about_part(mut report: EventReport, field_path: String) -> EventReport {
    report.about.field_path = Some(field_path);
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::ambient::now;

    #[test]
    fn an_outage_is_repeated_slowly_and_ends_once() {
        let mut reports = OutageReports::default();
        let start = now();
        assert!(!reports.fail(1, start) && !reports.end());
        let due = [0, 0, 19, 20].map(|s| reports.fail(1, start + Duration::from_secs(s)));
        assert_eq!(due, [false, true, false, true]);
        assert!(reports.end() && !reports.end());
        // An address that alternates writes no more events than one that stays down.
        assert!(!reports.fail(0, start + Duration::from_secs(21)) && !reports.end());
    }
}
