//! `PilotProgress`: what the agent has read of a pilot's journal, and the `status.pilot` that follows
//! from it (docs/decisions/100-pilots.md).

use std::collections::VecDeque;
use std::ops::Range;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use stoa_manifests::kinds::run_table::{RunResult, RunRow, RunTable};
use stoa_manifests::kinds::{PilotStatus, RunningIndex};
use stoa_manifests::lifecycle::{AGENT_REBOOTED, AGENT_STOPPED, TaskState};
use stoa_runtime::exit::{TerminalStatus, ToleratedInterruptions};
use stoa_runtime::pilot::{IndexExit, IndexRunId, JournalUpdate};
use stoa_runtime::{DowntimeCause, ExitCause, RunExit, StopReason, reinterpret_exit};

/// What is known of a pilot's journal.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PilotProgress {
    /// The number of rows before those in `ended`. The array's RunHistory has them.
    first_row: u32,
    ended: VecDeque<IndexExit>,
    /// The run that has begun and not ended, and its start in Unix microseconds.
    running: Option<(IndexRunId, i64)>,
    closed_serial: u32,
}

/// How far a pilot has come. A status whose rows only start later says nothing new.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PilotPosition {
    rows: u32,
    running: Option<IndexRunId>,
    closed_serial: u32,
}

/// What decides the results of a pilot's rows, apart from its journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowContext<'a> {
    pub(super) tolerated: ToleratedInterruptions,
    /// Why the agent has stopped the pilot, if that was for a failure.
    pub(super) failure: Option<&'a str>,
    /// Whether the rest of the journal is unknown.
    pub(super) has_fault: bool,
    /// The pilot's terminal status and the time of its end in Unix microseconds, once it has ended.
    pub(super) end: Option<(&'a TerminalStatus, i64)>,
}

impl RowContext<'_> {
    /// Returns the shutdown that has ended the pilot, if one has. The init system may have signalled
    /// its indexes before their supervisor, and such an index has not failed.
    fn downtime(&self) -> DowntimeCause {
        match self.end.and_then(|(fate, _)| fate.reason) {
            Some(AGENT_REBOOTED) => DowntimeCause::Rebooted,
            Some(AGENT_STOPPED) => DowntimeCause::Stopped,
            Some(_) | None => DowntimeCause::Crashed,
        }
    }
}

impl PilotPosition {
    pub(super) fn of(status: &PilotStatus) -> Self {
        Self {
            rows: status.first_row.saturating_add(count(status.ended.len())),
            running: status.running.as_ref().map(|running| IndexRunId {
                index: running.index,
                run: running.run,
            }),
            closed_serial: status.closed_serial,
        }
    }
}

impl PilotProgress {
    /// Adds a read of the journal, which has `first_row` rows before those of the update. Rows that
    /// are known already are skipped.
    pub(super) fn extend(&mut self, first_row: u32, update: JournalUpdate) {
        let known = self.rows().saturating_sub(first_row);
        self.ended
            .extend(update.ended.into_iter().skip(known as usize));
        self.running = update.running;
        self.closed_serial = update.closed_serial;
    }

    /// Forgets the rows that the array's RunHistory has taken.
    pub(super) fn drop_recorded(&mut self, recorded_rows: u32) {
        let recorded = recorded_rows.min(self.rows());
        let dropped = recorded.saturating_sub(self.first_row);
        self.ended.drain(..dropped as usize);
        self.first_row += dropped;
        // After an agent restart, the first read brings all rows that the pilot has ever had.
        self.ended.shrink_to(self.ended.len() * 2);
    }

    pub(super) fn position(&self) -> PilotPosition {
        PilotPosition {
            rows: self.rows(),
            running: self.running.map(|(id, _)| id),
            closed_serial: self.closed_serial,
        }
    }

    /// Returns the merge patch of `status.pilot`.
    pub(super) fn patch(&self, context: RowContext<'_>) -> Value {
        let mut table = RunTable::default();
        for ended in &self.ended {
            let exit = reinterpret_exit(ended.exit.clone(), context.downtime());
            let mut status = exit.terminal_status(ended.killed, context.tolerated);
            let stop = exit.effective_stop(ended.killed);
            // Only the agent knows which limit was exceeded.
            if matches!(stop, Some(StopReason::Evicted | StopReason::DiskLimit))
                && let Some(failure) = context.failure
            {
                status.message = Some(failure.to_owned());
            }
            push_row(&mut table, ended, status);
        }

        let mut running = None;
        match (self.running, context.end) {
            (Some((id, started_us)), None) => running = Some(running_index(id, started_us)),
            (Some((id, started_us)), Some((fate, finished_us))) if !context.has_fault => {
                push_interrupted(&mut table, id, started_us..finished_us, fate);
            }
            // After a fault, the run may have ended in any way. Without a row, it uses no attempt.
            (Some(_), Some(_)) | (None, _) => {}
        }

        // Every field is set, because a merge patch leaves the others as they are.
        json!({
            "firstRow": self.first_row,
            "ended": {"results": table.results, "epochMs": table.epoch_ms, "rows": table.rows},
            "running": running,
            "closedSerial": self.closed_serial,
        })
    }

    fn rows(&self) -> u32 {
        self.first_row.saturating_add(count(self.ended.len()))
    }
}

/// Adds the row of a run that has ended with its pilot. Nobody has seen it succeed.
fn push_interrupted(
    table: &mut RunTable,
    id: IndexRunId,
    span_us: Range<i64>,
    fate: &TerminalStatus,
) {
    let exit = RunExit::new(ExitCause::SupervisorLost, Some(span_us.start), span_us.end);
    let status = if fate.state == TaskState::Finished {
        exit.terminal_status(None, ToleratedInterruptions::default())
    } else {
        fate.clone()
    };
    let ended = IndexExit {
        id,
        exit,
        killed: None,
    };
    push_row(table, &ended, status);
}

fn push_row(table: &mut RunTable, ended: &IndexExit, status: TerminalStatus) {
    let exit = &ended.exit;
    let result = RunResult {
        state: status.state,
        exit_code: status.exit_code,
        reason: status.reason.map(str::to_owned),
        message: status.message,
    };
    // The wall clock may have been set back during the run.
    let duration_us = exit
        .started_us
        .map(|started_us| exit.finished_us.saturating_sub(started_us).max(0));
    table.push(&RunRow {
        index: Some(ended.id.index),
        run: ended.id.run,
        source: None,
        result: &result,
        finished_ms: exit.finished_us / 1_000,
        duration_ms: duration_us.map(|us| us.unsigned_abs() / 1_000),
        cpu_ms: exit.cpu_us.map(|us| us / 1_000),
        peak_memory_kib: exit
            .peak_memory_bytes
            .map(|bytes| bytes.unsigned_abs() / 1_024),
    });
}

fn running_index(id: IndexRunId, started_us: i64) -> RunningIndex {
    RunningIndex {
        index: id.index,
        run: id.run,
        started_at: MicroTime(Timestamp::from_microsecond(started_us).unwrap_or_default()),
    }
}

fn count(rows: usize) -> u32 {
    u32::try_from(rows).unwrap_or(u32::MAX)
}
