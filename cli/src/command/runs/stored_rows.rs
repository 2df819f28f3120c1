//! Computes the rows of `stoa runs` from a history: the runs of an array, and of displaced work.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use stoa_manifests::workload::IndexSet;

use super::rows::{RunRequest, RunRow};
use crate::command::history::{RunSet, StoredRun};

/// The runs of one history.
#[derive(Debug, Default)]
pub(super) struct StoredRows {
    /// The name of their Job, if they have one.
    pub(super) job: String,
    /// When it was submitted, unless it has been displaced.
    pub(super) submitted_ms: Option<i64>,
    pub(super) runs: RunSet,
    /// Whether to leave out all but the last run of each index.
    pub(super) is_last_only: bool,
    pub(super) later: LaterRuns,
}

/// What supersedes the runs of a history, besides its own later rows.
#[derive(Debug, Default)]
pub(super) struct LaterRuns {
    /// The names of the Tasks that exist.
    pub(super) names: BTreeSet<String>,
    /// The indexes that have a Task.
    pub(super) indexes: IndexSet,
    /// Whether the runs are those of a Job's Pods, and that Job has succeeded.
    pub(super) is_complete: bool,
}

impl StoredRows {
    pub(super) fn rows(&self) -> impl Iterator<Item = RunRow> {
        let places = self.runs.by_index().flat_map(move |runs| {
            let first = if self.is_last_only { runs.len() - 1 } else { 0 };
            (first..runs.len()).map(move |position| (runs, position))
        });
        // The runs without an index come first.
        let unindexed = self
            .runs
            .runs()
            .iter()
            .take_while(|run| run.index.is_none());
        let last_of_task = BTreeMap::from_iter(
            (unindexed.zip(0..))
                .map(|(run, position)| (&self.runs.origin(run).source.task, position)),
        );
        // Many rows share a source, whose request is slow to parse.
        let mut requests = BTreeMap::new();

        places.map(move |(runs, position)| {
            let run = &runs[position];
            let source = &self.runs.origin(run).source;
            let has_later = match run.index {
                Some(index) => position + 1 < runs.len() || self.later.indexes.contains(index),
                None => {
                    last_of_task.get(&source.task) != Some(&position)
                        || self.later.names.contains(&source.task)
                }
            };
            let request = requests.entry(run.origin);
            RunRow {
                request: *request.or_insert_with(|| RunRequest::of(&source.resources)),
                is_superseded: has_later || self.later.is_complete,
                ..self.row(run, &runs[..position])
            }
        })
    }

    fn row(&self, run: &StoredRun, earlier: &[StoredRun]) -> RunRow {
        let stored = self.runs.row(run);
        let source = &self.runs.origin(run).source;
        let mut name = source.task.clone();
        let mut number = run.run;
        let mut queued_ms = source.queued_ms;
        match run.index {
            Some(index) if source.is_pilot || name.is_empty() => {
                name = format!("{}_{index}", self.job);
                let previous_end_ms = earlier.last().map(|previous| previous.finished_ms);
                queued_ms = previous_end_ms.or(self.submitted_ms);
            }
            // A Pod does not know how many ran its index before.
            Some(_) => number = earlier.len() as u32,
            None => {}
        }

        let duration_ms = stored.duration_ms.unwrap_or(0);
        let started_ms = run.finished_ms.saturating_sub_unsigned(duration_ms);
        // The two times come from different clocks.
        let waited_ms = queued_ms.map(|queued_ms| started_ms.saturating_sub(queued_ms).max(0));
        let time = |ms| Timestamp::from_millisecond(ms).ok().map(MicroTime);
        let peak_bytes = stored.peak_memory_kib.map(|kib| kib.saturating_mul(1_024));
        RunRow {
            name,
            run: Some(number.saturating_add(1)),
            waited_seconds: waited_ms.map(|ms| ms.unsigned_abs() / 1_000),
            run_seconds: stored.duration_ms.map(|ms| ms / 1_000),
            peak_memory_bytes: peak_bytes.and_then(|bytes| bytes.try_into().ok()),
            state: stored.result.state,
            exit_code: stored.result.exit_code,
            reason: stored.result.reason.clone(),
            host: source.agent.clone(),
            cpu_milliseconds: stored.cpu_ms,
            user: source.user.clone(),
            started_at: stored.duration_ms.and(time(started_ms)),
            finished_at: time(run.finished_ms).filter(|_| stored.result.state.is_terminal()),
            index: run.index,
            ..RunRow::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::command::history::RowPlace;

    #[test]
    fn an_index_waits_from_the_submission_or_its_previous_end() {
        let table = json!({
            "sources": [{"task": "j-abcde", "uid": "u", "agent": "a1", "isPilot": true,
                "user": "ann", "resources": {"cpus": "0.5", "mem": "1Ki"}}],
            "results": [{"state": "Failed"}],
            "rows": "7,1,0,0,20000,4000,30,2\n7,0,0,0,9000,3000,,\n2,0,0,0,2000,1000,,\n",
        });
        let mut stored = StoredRows {
            job: "j".to_owned(),
            submitted_ms: Some(1_000),
            ..StoredRows::default()
        };
        let table = serde_json::from_value(table).unwrap();
        stored.runs.add_table(&table, RowPlace::Chunk(0), None);
        stored.runs.sort();

        let rows = stored.rows();
        let rows = rows.map(|row| json!([row.name, row.run, row.waited_seconds, row.run_seconds]));
        let expected = json!([["j_2", 1, 0, 1], ["j_7", 1, 5, 3], ["j_7", 2, 7, 4]]);
        assert_eq!(json!(Vec::from_iter(rows)), expected);

        let superseded = Vec::from_iter(stored.rows().map(|row| row.is_superseded));
        assert_eq!(superseded, [false, true, false]);

        stored.is_last_only = true;
        let last = stored.rows().nth(1).unwrap();
        let usage = json!([last.host, last.cpu_milliseconds, last.peak_memory_bytes]);
        assert_eq!(usage, json!(["a1", 30, 2_048]));
        let request = json!({"cpus": 0.5, "memoryBytes": 1_024, "gpus": 0, "diskBytes": 0});
        assert_eq!(
            json!([last.user, last.started_at, last.request]),
            json!(["ann", "1970-01-01T00:00:16.000000Z", request])
        );
    }

    #[test]
    fn a_later_task_of_the_same_name_supersedes_a_row() {
        let source = |task: &str, uid: &str| json!({"task": task, "uid": uid});
        let table = json!({
            "sources": [source("a", "1"), source("b", "2"), source("a", "3"), source("c", "4")],
            "results": [{"state": "Failed"}],
            "rows": ",0,0,0,1,,,\n,0,1,0,2,,,\n,0,2,0,3,,,\n,0,3,0,4,,,\n",
        });
        let mut stored = StoredRows::default();
        stored.later.names.insert("c".to_owned());
        let table = serde_json::from_value(table).unwrap();
        stored.runs.add_table(&table, RowPlace::Head, None);
        stored.runs.sort();
        let superseded = Vec::from_iter(stored.rows().map(|row| row.is_superseded));
        assert_eq!(superseded, [true, false, false, true]);
    }
}
