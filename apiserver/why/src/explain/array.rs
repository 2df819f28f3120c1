//! Explains an array: which of its pilots and rows stand for the others.

use std::collections::BTreeMap;

use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunRow;
use stoa_manifests::kinds::{Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::IndexSet;

use super::{cause_key, reason_suffix, state};
use crate::finding::{Finding, finding};

/// A million indexes can fail in a pattern that no line holds.
const RANGES_SHOWN_MAX: usize = 10;

/// Returns the pilots that run no index although they should, grouped by cause: their number and the first.
pub(crate) fn stalled_pilots(pilots: &[Task]) -> Vec<(usize, &Task)> {
    let mut groups = BTreeMap::new();
    for pilot in pilots {
        let state = state(pilot);
        if !matches!(state, TaskState::Running | TaskState::Finished) {
            let key = format!("{state} {:?}", cause_key(pilot));
            groups.entry(key).or_insert((0, pilot)).0 += 1;
        }
    }
    groups.into_values().collect()
}

/// Names the indexes that have failed permanently, given the text in the Job's status.
pub(crate) fn failed_indexes(text: &str) -> Option<Finding> {
    if text.is_empty() {
        return None;
    }
    let mut ranges = text.split(',');
    let mut shown = Vec::from_iter(ranges.by_ref().take(RANGES_SHOWN_MAX)).join(",");
    if ranges.next().is_some() {
        shown.push_str(" and more");
    }
    Some(finding!(TaskState, "failed indexes: {shown}", shown))
}

/// Returns the number of the newest chunk that may have a row of the first failed index, or else that of
/// the newest chunk.
pub(crate) fn chunk_with_example(head: &RunHistory, failed: &IndexSet) -> Option<usize> {
    let first = failed.iter().next();
    let may_have_it = |span: &String| {
        first.is_none_or(|index| IndexSet::parse(Some(span), i32::MAX).contains(index))
    };
    head.spec.chunks.iter().rposition(may_have_it)
}

/// Returns the newest row of each reason other than a plain success, with the object that has it. The runs
/// of indexes that have failed permanently come first. `histories` are in the order of their age.
pub(crate) fn example_rows<'a>(
    histories: &'a [RunHistory],
    failed: &IndexSet,
) -> Vec<(&'a RunHistory, RunRow<'a>)> {
    let mut examples = BTreeMap::new();
    for history in histories {
        for row in history.spec.runs.iter() {
            if let Some(reason) = &row.result.reason {
                let has_failed = row.index.is_some_and(|index| failed.contains(index));
                examples.insert((!has_failed, reason), (history, row));
            }
        }
    }
    let mut rows = Vec::from_iter(examples.into_values());
    let mut seen = Vec::new();
    rows.retain(|(_, row)| {
        let is_new = !seen.contains(&&row.result.reason);
        seen.push(&row.result.reason);
        is_new
    });
    rows
}

/// Describes one run of an array.
pub(crate) fn row_line(array: &str, row: &RunRow<'_>) -> Finding {
    let status = TaskStatus {
        state: row.result.state,
        reason: row.result.reason.clone(),
        message: row.result.message.clone(),
        exit_code: row.result.exit_code,
        ..TaskStatus::default()
    };
    let agent = row.source.and_then(|source| source.agent.as_ref());
    finding!(
        RunInterrupted,
        "e.g. run {run} of {index}{host}{cause}",
        run = row.run.saturating_add(1),
        index = format!("{array}_{}", row.index.unwrap_or_default()),
        host = agent.map(|agent| format!(" on {agent}")),
        cause = super::pod::one_line(&reason_suffix(&status))
    )
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::run_table::RunResult;

    use super::*;

    #[test]
    fn each_reason_has_one_example_and_final_failures_come_first() {
        let mut head = RunHistory::head("lab", "sweep");
        for (index, reason) in [
            (1, Some("AgentLost")),
            (2, None),
            (3, Some("MemoryLimit")),
            (4, Some("MemoryLimit")),
        ] {
            let result = RunResult {
                reason: reason.map(str::to_owned),
                ..RunResult::default()
            };
            head.spec.runs.push(&RunRow {
                index: Some(index),
                run: 0,
                source: None,
                result: &result,
                finished_ms: 0,
                duration_ms: None,
                cpu_ms: None,
                peak_memory_kib: None,
            });
        }
        let histories = [head];
        let rows = example_rows(&histories, &IndexSet::parse(Some("3"), 5));
        let lines = Vec::from_iter(rows.iter().map(|(_, row)| row_line("sweep", row).text()));
        let expected = [
            "e.g. run 1 of sweep_3: MemoryLimit",
            "e.g. run 1 of sweep_1: AgentLost",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_long_list_of_failed_indexes_is_cut() {
        let text = Vec::from_iter((0..30).map(|index| (index * 2).to_string())).join(",");
        let line = failed_indexes(&text).unwrap().text();
        assert_eq!(line, "failed indexes: 0,2,4,6,8,10,12,14,16,18 and more");
        assert!(failed_indexes("").is_none());
    }
}
