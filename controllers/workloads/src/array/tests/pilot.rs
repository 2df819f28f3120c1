//! `SimulatedPilot`: a supervisor and its agent, which get directives and send reports with a delay.

use std::collections::VecDeque;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::Value;
use stoa_manifests::kinds::run_table::{RunResult, RunRow, RunTable};
use stoa_manifests::kinds::{PilotSpec, PilotStatus, RunningIndex};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::IndexSet;

/// Returns the duration in milliseconds and the exit code of an index's run.
pub(super) type Workload = fn(i32, u32) -> (i64, i32);

const REPORT_INTERVAL_MS: i64 = 500;

#[derive(Clone, Debug)]
pub(super) struct SimulatedRun {
    pub index: i32,
    pub run: u32,
    pub started_ms: i64,
    pub ended_ms: i64,
    pub result: RunResult,
}

#[derive(Debug, Default)]
pub(super) struct SimulatedPilot {
    /// The stored Task.
    pub task: Value,
    /// The stored specs on their way to the supervisor, and the reports on theirs, each with its arrival.
    pub directives: VecDeque<(i64, Value)>,
    pub reports: VecDeque<(i64, TaskState, PilotStatus)>,
    pub has_exited: bool,
    spec: PilotSpec,
    is_killed: bool,
    /// The serial number and the index of the last start.
    cursor: (u32, i32),
    closed_serial: u32,
    running: Option<SimulatedRun>,
    ended: Vec<SimulatedRun>,
    reported_ms: i64,
    has_news: bool,
}

pub(super) fn indexes(text: &str) -> IndexSet {
    IndexSet::parse(Some(text), i32::MAX)
}

impl SimulatedPilot {
    pub(super) fn stored_spec(&self) -> PilotSpec {
        serde_json::from_value(self.task["spec"]["pilot"].clone()).unwrap()
    }

    pub(super) fn held(&self) -> Vec<i32> {
        let ranges = self.stored_spec().ranges.into_iter();
        let lists = ranges.map(|range| Vec::from_iter(indexes(&range.indexes).iter()));
        lists.flatten().collect()
    }

    /// Advances to `now_ms`. Returns the run that starts.
    pub(super) fn step(
        &mut self,
        now_ms: i64,
        delay_ms: i64,
        workload: Workload,
    ) -> Option<SimulatedRun> {
        while let Some((_, spec)) = self
            .directives
            .pop_front_if(|(due_ms, _)| *due_ms <= now_ms)
        {
            self.spec = serde_json::from_value(spec["pilot"].clone()).unwrap();
            self.is_killed = spec["killed"] == true;
        }
        let closed_before = self.closed_serial;
        self.closed_serial = self.closed_serial.max(self.spec.withdrawn_serial);
        let has_ended = self.end_run(now_ms);
        let mut started = None;
        if self.running.is_none() && !self.is_killed {
            started = self.start_run(now_ms, workload);
            self.running.clone_from(&started);
        }

        self.has_news |= has_ended || started.is_some();
        self.has_exited = self.running.is_none() && (self.is_killed || self.spec.is_ending);
        let is_urgent = self.has_exited
            || self.reported_ms == 0
            || self.closed_serial != closed_before
            || (has_ended && (self.ended.len() == 1 || self.running.is_none()));
        if is_urgent || (self.has_news && now_ms >= self.reported_ms + REPORT_INTERVAL_MS) {
            self.report(now_ms, delay_ms);
        }
        started
    }

    fn end_run(&mut self, now_ms: i64) -> bool {
        let Some(run) = &mut self.running else {
            return false;
        };
        if run.ended_ms > now_ms {
            if !self.is_killed && !indexes(&self.spec.cancelled).contains(run.index) {
                return false;
            }
            run.ended_ms = now_ms;
            run.result.state = TaskState::Killed;
            run.result.exit_code = Some(143);
        }
        self.ended.extend(self.running.take());
        true
    }

    fn start_run(&mut self, now_ms: i64, workload: Workload) -> Option<SimulatedRun> {
        if self.closed_serial >= self.spec.last_serial {
            return None;
        }
        let cancelled = indexes(&self.spec.cancelled);
        for range in self
            .spec
            .ranges
            .iter()
            .filter(|range| range.serial > self.closed_serial)
        {
            let wanted = indexes(&range.indexes).without(&cancelled);
            let cursor = self.cursor;
            let mut left = wanted
                .iter()
                .filter(|index| (range.serial, *index) > cursor);
            let Some(index) = left.next() else {
                continue;
            };
            self.cursor = (range.serial, index);
            self.closed_serial = range.serial - u32::from(left.next().is_some());
            let (duration_ms, code) = workload(index, range.run);
            let result = RunResult {
                state: if code == 0 {
                    TaskState::Finished
                } else {
                    TaskState::Failed
                },
                exit_code: Some(code),
                ..RunResult::default()
            };
            return Some(SimulatedRun {
                index,
                run: range.run,
                started_ms: now_ms,
                ended_ms: now_ms + duration_ms,
                result,
            });
        }
        self.closed_serial = self.spec.last_serial;
        None
    }

    fn report(&mut self, now_ms: i64, delay_ms: i64) {
        let mut ended = RunTable::default();
        for run in &self.ended[self.spec.recorded_rows as usize..] {
            ended.push(&RunRow {
                index: Some(run.index),
                run: run.run,
                source: None,
                result: &run.result,
                finished_ms: run.ended_ms,
                duration_ms: Some(run.ended_ms.abs_diff(run.started_ms)),
                cpu_ms: None,
                peak_memory_kib: None,
            });
        }
        let running = self.running.as_ref().map(|run| RunningIndex {
            index: run.index,
            run: run.run,
            started_at: MicroTime(Timestamp::from_millisecond(run.started_ms).unwrap()),
        });
        let status = PilotStatus {
            first_row: self.spec.recorded_rows,
            ended,
            running,
            closed_serial: self.closed_serial,
        };
        let state = if !self.has_exited {
            TaskState::Running
        } else if self.is_killed {
            TaskState::Killed
        } else {
            TaskState::Finished
        };
        self.reports.push_back((now_ms + delay_ms, state, status));
        self.reported_ms = now_ms;
        self.has_news = false;
    }
}
