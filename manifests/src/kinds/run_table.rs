//! `RunTable`: ended runs as rows of text, about 30 bytes each.

use std::fmt::Write as _;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::resources::ResourceList;
use crate::task_state::TaskState;

/// Ended runs. What many rows have in common is stored once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunTable {
    /// The tasks in which the runs took place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<RunSource>,
    /// The distinct results of the runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<RunResult>,
    /// The time from which the rows count, in Unix milliseconds.
    #[serde(default)]
    pub epoch_ms: i64,
    /// One line for each run, with these numbers between commas: its index, the number of its earlier
    /// runs, its position in `sources` and in `results`, its end in milliseconds since `epochMs`, its
    /// duration and its CPU time in milliseconds, and its peak memory in KiB. What is unknown is empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub rows: String,
}

/// The run of a task, under which its agent keeps the logs and the files of one or more rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunSource {
    /// The task's name.
    pub task: String,
    /// The task's uid.
    pub uid: String,
    /// The task's `status.attempt`.
    #[serde(default)]
    pub attempt: u32,
    /// The agent, unless the task was never bound or its agent is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// Whether the task was a pilot, which has a log and files for each run of an index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pilot: bool,
    /// For another task: when its run began to wait, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_ms: Option<i64>,
    /// Whether the task was a Pod's. Admission then sees a read of its files as an exec in that Pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pod: bool,
    /// The users whose account or variables the task had. Only they and administrators may read its files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub private_to: Vec<String>,
    /// Whose run it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The resources that it requested.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
}

/// How a run has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunResult {
    /// Its last state.
    #[serde(default)]
    pub state: TaskState,
    /// Its exit code; 128 + n for signal n.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// A CamelCase reason for the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable explanation of the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// One ended run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRow<'a> {
    /// Its index, if it belongs to an Indexed Job.
    pub index: Option<i32>,
    /// The number of earlier runs of its index or task.
    pub run: u32,
    /// Where it took place. The rows in a pilot's status leave that out.
    pub source: Option<&'a RunSource>,
    /// How it has ended.
    pub result: &'a RunResult,
    /// When it ended, in Unix milliseconds.
    pub finished_ms: i64,
    /// For how long it ran, unless it never started.
    pub duration_ms: Option<u64>,
    /// The CPU time of its processes.
    pub cpu_ms: Option<u64>,
    /// The most memory that it used.
    pub peak_memory_kib: Option<u64>,
}

/// A message is cut to this length, so that a table of distinct results fits into an object.
const MESSAGE_BYTES_MAX: usize = 400;

impl RunTable {
    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.bytes().filter(|byte| *byte == b'\n').count()
    }

    /// Whether the table has no row.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Appends a row.
    pub fn push(&mut self, row: &RunRow<'_>) {
        if self.is_empty() {
            self.epoch_ms = row.finished_ms;
        }
        let mut result = row.result.clone();
        if let Some(message) = &mut result.message {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        }
        let source = row.source.map(|source| intern(&mut self.sources, source));
        let cells = [
            row.index.map(i128::from),
            Some(row.run.into()),
            source.map(|position| position as i128),
            Some(intern(&mut self.results, &result) as i128),
            Some(row.finished_ms.saturating_sub(self.epoch_ms).into()),
            row.duration_ms.map(i128::from),
            row.cpu_ms.map(i128::from),
            row.peak_memory_kib.map(i128::from),
        ];
        for cell in cells {
            if let Some(number) = cell {
                write!(self.rows, "{number}").expect("a String takes any text");
            }
            self.rows.push(',');
        }
        self.rows.pop();
        self.rows.push('\n');
    }

    /// Returns the rows in the order in which they were added, without those that are malformed.
    pub fn iter(&self) -> impl Iterator<Item = RunRow<'_>> {
        self.rows.lines().filter_map(|line| self.parse(line))
    }

    fn parse(&self, line: &str) -> Option<RunRow<'_>> {
        let mut cells = line.split(',');
        let index = cells.next()?.parse().ok();
        let run = cells.next()?.parse().ok()?;
        let source = cells.next()?.parse::<usize>().ok();
        let result = cells.next()?.parse::<usize>().ok()?;
        Some(RunRow {
            index,
            run,
            source: source.and_then(|position| self.sources.get(position)),
            result: self.results.get(result)?,
            finished_ms: self.epoch_ms.saturating_add(cells.next()?.parse().ok()?),
            duration_ms: cells.next()?.parse().ok(),
            cpu_ms: cells.next()?.parse().ok(),
            peak_memory_kib: cells.next()?.parse().ok(),
        })
    }
}

/// Returns the position of a value, after adding it if it is new.
fn intern<T: Clone + PartialEq>(known: &mut Vec<T>, value: &T) -> usize {
    if let Some(position) = known.iter().rposition(|other| other == value) {
        return position;
    }
    known.push(value.clone());
    known.len() - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_as_they_were_added() {
        let source = RunSource::default();
        let result = RunResult::default();
        let whole = RunRow {
            index: Some(7),
            run: 1,
            source: Some(&source),
            result: &result,
            finished_ms: 5_000,
            duration_ms: Some(12),
            cpu_ms: Some(3),
            peak_memory_kib: Some(1_024),
        };
        let sparse = RunRow {
            index: None,
            source: None,
            finished_ms: 4_000,
            duration_ms: None,
            cpu_ms: None,
            peak_memory_kib: None,
            ..whole
        };
        let mut table = RunTable::default();
        table.push(&whole);
        table.push(&sparse);
        assert_eq!(table.rows, "7,1,0,0,0,12,3,1024\n,1,,0,-1000,,,\n");
        assert_eq!(Vec::from_iter(table.iter()), [whole, sparse]);
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn a_row_without_a_known_result_is_left_out() {
        let table = RunTable {
            rows: "7,1,0,0,0,12,3,1024\nx\n".to_owned(),
            ..RunTable::default()
        };
        assert_eq!(table.iter().count(), 0);
    }
}
