//! `RunSet`: the rows of one history in memory, at 64 bytes each.

use std::collections::BTreeMap;

use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::{RunResult, RunRow, RunSource, RunTable};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::IndexSet;

/// Runs, by index and then by age.
#[derive(Debug, Default)]
pub(in crate::command) struct RunSet {
    head: String,
    /// The name of the Upload with the items of the indexes.
    pub(in crate::command) items: Option<String>,
    /// Whether a chunk that was to be read is gone.
    pub(in crate::command) has_deleted_rows: bool,
    origins: Vec<RunOrigin>,
    /// The positions in `origins` of the attempts of each task.
    origins_by_uid: BTreeMap<String, Vec<u32>>,
    /// Whether results keep their messages. Without them, few are distinct.
    pub(super) keeps_messages: bool,
    results: Vec<RunResult>,
    runs: Vec<StoredRun>,
}

/// A source, and the object through which its logs and files are requested.
#[derive(Clone, Debug)]
pub(in crate::command) struct RunOrigin {
    pub(in crate::command) source: RunSource,
    pub(super) head: String,
    pub(super) place: RowPlace,
}

/// Where a row was when it was read.
#[derive(Clone, Copy, Debug)]
pub(in crate::command) enum RowPlace {
    Chunk(usize),
    Head,
    Pilot,
}

/// One run of a [`RunSet`].
#[derive(Clone, Copy, Debug)]
pub(in crate::command) struct StoredRun {
    pub(in crate::command) index: Option<i32>,
    /// The number of earlier runs.
    pub(in crate::command) run: u32,
    /// Equal for the runs of one source.
    pub(in crate::command) origin: u32,
    /// Whether the history has it, and not only its pilot.
    pub(in crate::command) is_recorded: bool,
    /// For a run that has not ended: when it was read.
    pub(in crate::command) finished_ms: i64,
    result: u32,
    /// Its duration, CPU time and peak memory, or [`UNKNOWN`]. An `Option` would double their size.
    measures: [u64; 3],
}

const UNKNOWN: u64 = u64::MAX;

impl RunSet {
    pub(in crate::command) fn new(head: String) -> Self {
        Self {
            head,
            ..Self::default()
        }
    }

    /// Adds the rows that have one of the indexes. Call [`Self::sort`] after the last.
    pub(in crate::command) fn add_table(
        &mut self,
        table: &RunTable,
        place: RowPlace,
        indexes: Option<&IndexSet>,
    ) {
        for row in table.iter().filter(|row| has_index(indexes, row)) {
            self.push(&row, place);
        }
    }

    /// Adds the runs that a task reports, if it is a pilot of this history.
    pub(super) fn add_pilot(&mut self, task: &Task, indexes: Option<&IndexSet>, now_ms: i64) {
        let Some(spec) = &task.spec.pilot else { return };
        let Some(status) = &task.status else { return };
        let Some(report) = &status.pilot else { return };
        if RunHistory::job_head_name(&spec.job, &spec.job_uid) != self.head {
            return;
        }

        let source = RunSource::of(task);
        let state = if status.state == TaskState::Unreachable {
            TaskState::Unreachable
        } else {
            TaskState::Running
        };
        let unfinished = RunResult {
            state,
            ..RunResult::default()
        };
        let running = report.running.as_ref().map(|running| {
            let elapsed_ms = now_ms.saturating_sub(running.started_at.0.as_millisecond());
            RunRow {
                index: Some(running.index),
                run: running.run,
                source: None,
                result: &unfinished,
                finished_ms: now_ms,
                duration_ms: Some(elapsed_ms.try_into().unwrap_or(0)),
                cpu_ms: None,
                peak_memory_kib: None,
            }
        });
        let running = running.filter(|_| !status.state.is_terminal());

        // The history has the rows of the other indexes already, or will never take them.
        let ranges = Vec::from_iter(spec.ranges.iter().map(|range| range.indexes.as_str()));
        let held = IndexSet::parse(Some(ranges.join(",").as_str()), i32::MAX);
        for mut row in report.ended.iter().chain(running) {
            if has_index(Some(&held), &row) && has_index(indexes, &row) {
                row.source = Some(&source);
                self.push(&row, RowPlace::Pilot);
            }
        }
    }

    fn push(&mut self, row: &RunRow<'_>, place: RowPlace) {
        let origin = match row.source {
            Some(source) => self.intern_origin(source, place),
            None => self.intern_origin(&RunSource::default(), place),
        };
        let result = self.intern_result(row.result);
        let measures = [row.duration_ms, row.cpu_ms, row.peak_memory_kib];
        self.runs.push(StoredRun {
            index: row.index,
            run: row.run,
            origin,
            is_recorded: !matches!(place, RowPlace::Pilot),
            finished_ms: row.finished_ms,
            result,
            measures: measures.map(|measure| measure.unwrap_or(UNKNOWN)),
        });
    }

    fn intern_origin(&mut self, source: &RunSource, place: RowPlace) -> u32 {
        let attempts = self.origins_by_uid.get(&source.uid).into_iter().flatten();
        let known = attempts
            .copied()
            .find(|position| self.origins[*position as usize].source == *source);
        if let Some(position) = known {
            return position;
        }
        let position = self.origins.len() as u32;
        let attempts = self.origins_by_uid.entry(source.uid.clone()).or_default();
        attempts.push(position);
        self.origins.push(RunOrigin {
            source: source.clone(),
            head: self.head.clone(),
            place,
        });
        position
    }

    fn intern_result(&mut self, result: &RunResult) -> u32 {
        let message = result.message.as_ref().filter(|_| self.keeps_messages);
        let known = self.results.iter().position(|known| {
            known.state == result.state
                && known.exit_code == result.exit_code
                && known.reason == result.reason
                && known.message.as_ref() == message
        });
        let position = known.unwrap_or(self.results.len());
        if known.is_none() {
            self.results.push(RunResult {
                message: message.cloned(),
                ..result.clone()
            });
        }
        position as u32
    }

    /// Orders the runs, and drops a pilot's copy of a row that the history has.
    pub(in crate::command) fn sort(&mut self) {
        self.runs.sort_unstable_by_key(|run| {
            let number = run.index.map(|index| (index, run.run));
            (number, !run.is_recorded, run.finished_ms)
        });
        self.runs.dedup_by(|later, kept| {
            !later.is_recorded && later.index == kept.index && later.run == kept.run
        });
    }

    /// Keeps the runs of the tasks with this name.
    pub(super) fn retain_task(&mut self, name: &str) {
        let origins = &self.origins;
        self.runs.retain(|run| {
            let source = &origins[run.origin as usize].source;
            !source.is_pilot && source.task == name
        });
    }

    /// Keeps the runs that have a log and files.
    pub(in crate::command) fn retain_started(&mut self) {
        let mut runs = std::mem::take(&mut self.runs);
        runs.retain(|run| self.has_started(run));
        self.runs = runs;
    }

    /// Whether a run has a log and files.
    pub(in crate::command) fn has_started(&self, run: &StoredRun) -> bool {
        run.measures[0] != UNKNOWN && !self.origin(run).source.uid.is_empty()
    }

    pub(in crate::command) fn head_name(&self) -> &str {
        &self.head
    }

    pub(in crate::command) fn runs(&self) -> &[StoredRun] {
        &self.runs
    }

    /// Returns the runs of each index, and together those that have none.
    pub(in crate::command) fn by_index(&self) -> impl Iterator<Item = &[StoredRun]> {
        self.runs.chunk_by(|one, next| one.index == next.index)
    }

    /// Returns the number of runs of an index.
    pub(in crate::command) fn count_of_index(&self, index: i32) -> usize {
        let end = self.runs.partition_point(|run| run.index <= Some(index));
        end - self.runs.partition_point(|run| run.index < Some(index))
    }

    /// Whether pilots ran the runs.
    pub(in crate::command) fn is_array(&self) -> bool {
        self.origins.iter().any(|origin| origin.source.is_pilot)
    }

    /// Whether a task is the source of a row.
    pub(in crate::command) fn has_source(&self, task: &Task) -> bool {
        let uid = task.metadata.uid.as_ref();
        uid.is_some_and(|uid| self.origins_by_uid.contains_key(uid))
    }

    pub(in crate::command) fn origin(&self, run: &StoredRun) -> &RunOrigin {
        &self.origins[run.origin as usize]
    }

    pub(in crate::command) fn is_running(&self, run: &StoredRun) -> bool {
        !run.is_recorded && !self.row(run).result.state.is_terminal()
    }

    pub(in crate::command) fn row(&self, run: &StoredRun) -> RunRow<'_> {
        let [duration_ms, cpu_ms, peak_memory_kib] = run
            .measures
            .map(|measure| (measure != UNKNOWN).then_some(measure));
        RunRow {
            index: run.index,
            run: run.run,
            source: Some(&self.origin(run).source),
            result: &self.results[run.result as usize],
            finished_ms: run.finished_ms,
            duration_ms,
            cpu_ms,
            peak_memory_kib,
        }
    }
}

fn has_index(indexes: Option<&IndexSet>, row: &RunRow<'_>) -> bool {
    indexes.is_none_or(|indexes| row.index.is_some_and(|index| indexes.contains(index)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_run_appears_once_whether_its_pilot_or_the_history_has_it() {
        let table = |rows: &str| json!({"results": [{"state": "Finished"}], "rows": rows});
        let running = json!({"index": 3, "startedAt": "1970-01-01T00:00:01.000000Z"});
        let pilot = json!({
            "metadata": {"name": "p", "uid": "p"},
            "spec": {"pilot": {"job": "j", "jobUid": "u", "ranges": [{"serial": 1, "indexes": "1-4"}]}},
            "status": {"state": "Running", "pilot": {
                "ended": table("1,0,,0,0,5,,\n2,0,,0,0,5,,\n9,0,,0,0,5,,\n"), "running": running,
            }},
        });
        let pilot: Task = serde_json::from_value(pilot).unwrap();
        let recorded = serde_json::from_value(table("7,0,,0,0,5,,\n1,0,,0,0,5,,\n")).unwrap();

        let mut set = RunSet::new("j.u".to_owned());
        set.add_table(&recorded, RowPlace::Chunk(0), None);
        set.add_pilot(&pilot, None, 3_000);
        set.sort();
        let runs = set.runs().iter();
        let runs = runs.map(|run| (run.index.unwrap(), run.is_recorded, set.is_running(run)));
        let expected = [
            (1, true, false),
            (2, false, false),
            (3, false, true),
            (7, true, false),
        ];
        assert_eq!(Vec::from_iter(runs), expected);
        assert_eq!(set.row(&set.runs()[2]).duration_ms, Some(2_000));
        assert_eq!([set.count_of_index(2), set.count_of_index(4)], [1, 0]);
        assert!(size_of::<StoredRun>() <= 64);

        let mut other = RunSet::new("j.earlier".to_owned());
        other.add_pilot(&pilot, None, 3_000);
        assert!(other.runs().is_empty());
    }
}
