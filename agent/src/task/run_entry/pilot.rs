//! The reports of a pilot's progress.
//!
//! The array's controller changes a pilot's spec several times a second, so a resourceVersion would
//! often be stale. A report of progress needs none: it sets only `status.pilot`, and a pilot has one
//! attempt. A report of the state keeps it, because it replaces the conditions of other writers too.

use serde_json::{Value, json};
use stoa_manifests::lifecycle::TaskState;
use stoa_runtime::RunId;

use super::{ReportContent, ReportDue, RunEntry, StatusReport};
use crate::task::pilot::{PilotPosition, RowContext};
use crate::task::status::ObservedStatus;

/// What the servers have of a pilot's progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PilotReports {
    /// The position in the stored status.
    pub(super) stored: PilotPosition,
    /// The position in the last report of the state.
    pub(super) sent: Option<PilotPosition>,
    pub(super) recorded_rows: u32,
    /// The version that the last report of progress has created. Other writes may lie before it, so
    /// nothing is reported until the watch has shown it.
    pub(super) awaited_version: u64,
}

impl RunEntry {
    /// Returns the report of a running pilot's progress, if there is any. The journal's reader
    /// limits how often that is.
    pub(super) fn progress_report(&mut self, id: &RunId, now_ms: u64) -> ReportDue {
        let Some(stored) = &self.stored else {
            return ReportDue::Nothing;
        };
        let version = stored.version;
        let state = stored.status.state;
        // Otherwise the progress goes with the next state.
        if self.run.is_over() || !matches!(state, TaskState::Running | TaskState::Killing) {
            return ReportDue::Nothing;
        }
        let progress = self.notes.pilot.as_ref();
        if progress.is_none_or(|progress| progress.position() == self.pilot.stored) {
            return ReportDue::Nothing;
        }
        if let Some(until_ms) = self.backoff_until_ms(version, state, now_ms) {
            return ReportDue::Later(until_ms);
        }

        ReportDue::Now(Box::new(StatusReport {
            id: id.clone(),
            namespace: self.spec.namespace.clone(),
            name: self.spec.name.clone(),
            version,
            status: json!({"pilot": self.pilot_patch(None)}),
            content: ReportContent::PilotProgress(state),
        }))
    }

    /// Returns the merge patch of `status.pilot`, once the journal has been read. `observed` is the
    /// state that is reported with it.
    pub(super) fn pilot_patch(&mut self, observed: Option<&ObservedStatus>) -> Option<Value> {
        let tolerated = self.stored.as_ref()?.tolerated;
        let progress = self.notes.pilot.as_ref()?;
        self.pilot.sent = Some(progress.position());
        Some(progress.patch(RowContext {
            tolerated,
            failure: self.notes.failure.as_deref(),
            has_fault: self.notes.journal_fault.is_some(),
            end: observed.and_then(ObservedStatus::end),
        }))
    }
}
