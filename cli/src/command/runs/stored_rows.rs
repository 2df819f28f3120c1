//! Computes the rows of `stoa runs` from a history: the runs of an array, and of displaced work.

use super::rows::RunRow;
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
}

impl StoredRows {
    pub(super) fn rows(&self) -> impl Iterator<Item = RunRow> {
        self.runs.by_index().flat_map(move |runs| {
            let first = if self.is_last_only { runs.len() - 1 } else { 0 };
            (first..runs.len()).map(move |position| self.row(&runs[position], &runs[..position]))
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
            "sources": [{"task": "j-abcde", "uid": "u", "agent": "a1", "isPilot": true}],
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

        stored.is_last_only = true;
        let last = stored.rows().nth(1).unwrap();
        let usage = json!([last.host, last.cpu_milliseconds, last.peak_memory_bytes]);
        assert_eq!(usage, json!(["a1", 30, 2_048]));
    }
}
