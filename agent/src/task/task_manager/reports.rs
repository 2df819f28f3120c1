//! Batches status reports to the servers and handles their responses.

use stoa_runtime::RunId;

use super::{Effect, TaskManager};
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::{ReportDue, ReportResponse, StatusReport};

/// Maximum number of reports per transaction. It is well below the server's limit, and enough for
/// thousands of reports per second.
const BATCH_MAX: usize = 256;

/// Minimum interval between batches while runs wait for a launch slot. Each batch costs all servers
/// a log entry and an fsync, and a launch in such a burst takes longer than this anyway.
const BURST_INTERVAL_MS: u64 = 100;

/// A run is short if it ends within this time after its start.
const SHORT_RUN_MS: u64 = 100;

/// For this long after a short run, the next Task is expected to be short too.
const SHORT_RUNS_EXPECTED_MS: u64 = 1_000;

impl TaskManager {
    /// Follows a run's change of state. The report that a short run is running is outdated when it
    /// arrives, but costs a write, and for a tenant also its PeerSet. So while runs are short, a start is
    /// reported only once the run has outlasted [`SHORT_RUN_MS`].
    pub(super) fn defer_start_report(&mut self, id: &RunId, now_ms: u64) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        // A Pod has phases, a framework waits for TASK_RUNNING, and a pilot for its ranges.
        if entry.is_pod() || entry.spec.mesos.is_some() || entry.spec.is_pilot() {
            return;
        }
        if let RunState::Ended { end, .. } = &entry.run
            && let Some(started_us) = end.started_us
            && end.finished_us.abs_diff(started_us) < SHORT_RUN_MS * 1_000
        {
            self.short_runs_until_ms = now_ms + SHORT_RUNS_EXPECTED_MS;
        } else if matches!(entry.run, RunState::Running { .. }) && now_ms < self.short_runs_until_ms
        {
            entry.start_due_ms = now_ms + SHORT_RUN_MS;
        }
    }

    /// Returns the next batch of reports, or `None` if no report is due or a batch is already in
    /// flight. A batch stays in flight until [`super::Event::ReportResponses`] arrives.
    pub fn take_reports(&mut self, now_ms: u64) -> Option<Vec<StatusReport>> {
        if self.in_flight {
            return None;
        }
        if now_ms < self.next_batch_ms && self.launch_queue.has_waiting() {
            let first = self.dirty.front()?;
            self.timers.insert((self.next_batch_ms, first.clone()));
            return None;
        }
        let mut batch = Vec::new();
        while batch.len() < BATCH_MAX
            && let Some(id) = self.dirty.pop_front()
        {
            let Some(entry) = self.runs.get_mut(&id) else {
                continue;
            };
            entry.is_dirty = false;
            match entry.next_report(&id, &self.settings.agent, now_ms) {
                ReportDue::Now(report) => batch.push(*report),
                ReportDue::Later(at_ms) => _ = self.timers.insert((at_ms, id)),
                ReportDue::Nothing => {}
            }
        }
        if (1..BATCH_MAX).contains(&batch.len()) {
            self.next_batch_ms = now_ms + BURST_INTERVAL_MS;
        }
        self.in_flight = !batch.is_empty();
        self.in_flight.then_some(batch)
    }

    /// Queues the run for the next batch. The queue is FIFO, so a run whose status changes
    /// constantly cannot starve others.
    pub(super) fn mark_dirty(&mut self, id: &RunId) {
        if let Some(entry) = self.runs.get_mut(id)
            && !entry.is_dirty
        {
            entry.is_dirty = true;
            self.dirty.push_back(id.clone());
        }
    }

    pub(super) fn on_responses(
        &mut self,
        responses: Vec<(StatusReport, ReportResponse)>,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.in_flight = false;
        // What the previous cluster has stored may be lost.
        let is_outdated = std::mem::take(&mut self.is_batch_outdated);
        for (report, response) in responses {
            let id = report.id.clone();
            let state = report.state();
            self.mark_dirty(&id);
            if is_outdated {
                continue;
            }
            let Some(entry) = self.runs.get_mut(&id) else {
                continue;
            };

            match response {
                ReportResponse::Stored { version } => {
                    let announces_end = report.announces_end();
                    entry.on_stored(version, report.content);
                    if announces_end {
                        self.apply(&id, RunEvent::Acknowledged, now_ms, effects);
                    }
                }
                // Only the watch ends a run. A restored cluster lacks its task until it has the inventory.
                ReportResponse::Stale | ReportResponse::Gone | ReportResponse::Refused { .. } => {
                    entry.on_failed(report.version, state, now_ms);
                }
            }
        }
    }
}
