//! `RowRecorder`: takes the reports of pilots into the results and the history of their array.

use jiff::Timestamp;
use stoa_manifests::kinds::TaskStatus;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::{RunResult, RunRow};
use stoa_manifests::lifecycle::{AGENT_LOST, AGENT_REBOOTED, SPEC_CHANGED, TaskState};
use stoa_manifests::workload::IndexSet;

use super::pilot::PilotDraft;
use super::results::IndexResults;

#[derive(Debug)]
pub(super) struct RowRecorder<'a> {
    pub results: IndexResults<'a>,
    pub head: RunHistory,
    /// The chunks that the plan must create.
    pub chunks: Vec<RunHistory>,
    pub row_count: usize,
    pub now: Timestamp,
}

impl RowRecorder<'_> {
    /// Records the new rows of a pilot, and frees the indexes that it will not start.
    pub(super) fn record_report(&mut self, pilot: &mut PilotDraft<'_>) {
        let Some(report) = pilot.report() else {
            return;
        };
        let mut ended = Vec::new();
        let known = pilot.recorded_rows.saturating_sub(report.first_row);
        for row in report.ended.iter().skip(known as usize) {
            let Some(index) = row.index.filter(|index| pilot.holds(*index, row.run)) else {
                continue;
            };
            let evicted = with_eviction(row.result, &pilot.cached.status);
            let result = evicted.as_ref().unwrap_or(row.result);
            self.record(pilot, index, &RunRow { result, ..row });
            ended.push(index);
        }

        let reported = u32::try_from(report.ended.len()).unwrap_or(u32::MAX);
        pilot.recorded_rows = pilot
            .recorded_rows
            .max(report.first_row.saturating_add(reported));
        pilot.remove(&IndexSet::default().with(ended.into_iter()));
        pilot.drop_closed();
    }

    /// Records the end of a terminal pilot's indexes for which its agent has reported none.
    pub(super) fn record_end(&mut self, pilot: &PilotDraft<'_>, counts_disruptions: bool) {
        let status = &pilot.cached.status;
        let (reason, message) = status.cause();
        // Only a row of the agent can say that an index has succeeded.
        let state = if status.state == TaskState::Finished {
            TaskState::Lost
        } else {
            status.state
        };
        let result = RunResult {
            state,
            exit_code: None,
            reason: reason.map(str::to_owned),
            message: message.map(str::to_owned),
        };
        // A reboot may lose the record of a start, which is not synced. So may a failed disk.
        let is_unreported = matches!(
            status.state,
            TaskState::Lost | TaskState::Gone | TaskState::GoneByOperator
        ) || matches!(reason, Some(AGENT_REBOOTED | "JournalFailed"));
        let indexes = if is_unreported && counts_disruptions {
            pilot.held()
        } else {
            running_index(pilot)
        };
        self.record_unreported(pilot, &indexes, &result);
    }

    /// Stops waiting for these indexes of an unreachable pilot.
    pub(super) fn give_up(&mut self, pilot: &mut PilotDraft<'_>, indexes: &IndexSet) {
        let result = RunResult {
            state: TaskState::Lost,
            exit_code: None,
            reason: Some(AGENT_LOST.to_owned()),
            message: Some(
                "given up, because its agent was unreachable when it had to stop".to_owned(),
            ),
        };
        self.record_unreported(pilot, &running_index(pilot).intersection(indexes), &result);
        pilot.remove(indexes);
    }

    fn record_unreported(
        &mut self,
        pilot: &PilotDraft<'_>,
        indexes: &IndexSet,
        result: &RunResult,
    ) {
        let now_ms = self.now.as_millisecond();
        for range in &pilot.ranges {
            for index in range.indexes.intersection(indexes).iter() {
                let running = pilot.running().filter(|running| running.index == index);
                let elapsed_ms =
                    running.map(|running| now_ms - running.started_at.0.as_millisecond());
                let row = RunRow {
                    index: Some(index),
                    run: range.run,
                    source: None,
                    result,
                    finished_ms: now_ms,
                    duration_ms: elapsed_ms.map(|elapsed_ms| elapsed_ms.max(0).unsigned_abs()),
                    cpu_ms: None,
                    peak_memory_kib: None,
                };
                self.record(pilot, index, &row);
            }
        }
    }

    fn record(&mut self, pilot: &PilotDraft<'_>, index: i32, row: &RunRow<'_>) {
        if self.results.count(index, row) {
            let source = Some(&pilot.cached.source);
            let outdated = self.results.outdated_result(index, row.result);
            let result = outdated.as_ref().unwrap_or(row.result);
            self.chunks.extend(self.head.append(&RunRow {
                source,
                result,
                ..*row
            }));
            self.row_count += 1;
        }
    }
}

fn running_index(pilot: &PilotDraft<'_>) -> IndexSet {
    let index = pilot.running().map(|running| running.index);
    IndexSet::default().with(index.into_iter())
}

/// Returns the result with the eviction's reason, if the run has ended with its evicted pilot. The agent
/// knows only that it was told to stop.
fn with_eviction(result: &RunResult, pilot: &TaskStatus) -> Option<RunResult> {
    let eviction = pilot.eviction.as_ref()?;
    // The row may be reported before the pilot's own end.
    let has_ended_with_pilot =
        result.reason.as_deref() == Some(SPEC_CHANGED) || result.reason == pilot.reason;
    (result.state == TaskState::Killed && has_ended_with_pilot).then(|| RunResult {
        reason: Some(eviction.reason.clone()),
        message: eviction.message.clone(),
        ..result.clone()
    })
}
