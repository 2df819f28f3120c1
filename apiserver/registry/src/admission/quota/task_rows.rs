//! The rows that an ended Task leaves when it gives way.

use kube::ResourceExt;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::kinds::run_table::{RunResult, RunRow, RunSource, RunTable};
use stoa_manifests::kinds::{RunSummary, Task};
use stoa_manifests::workload::{
    COMPLETION_INDEX_KEY, INDEX_FAILURES_KEY, INDEX_IGNORED_FAILURES_KEY,
};
use stoa_store::StoreView;

use crate::data_version::stored_version;

/// Whether RunHistories may be written. Until all servers know them, nothing gives way.
pub(crate) fn may_write_rows(view: &StoreView) -> bool {
    stored_version(view) >= DataVersion::CURRENT
}

/// Returns a row for each run that the Task remembers, oldest first.
pub(crate) fn table(task: &Task) -> RunTable {
    let mut table = RunTable::default();
    let Some(status) = &task.status else {
        return table;
    };
    for run in &status.earlier_runs {
        // The status has the message of the last run only.
        push(&mut table, task, run, &RunSource::of_run(task, run), None);
    }
    let run = status.run_summary();
    let (_, message) = status.cause();
    push(&mut table, task, &run, &RunSource::of(task), message);
    table
}

/// Returns the most that the Task's rows add to a RunHistory.
pub(super) fn stored_bytes(task: &Task) -> usize {
    let json = serde_json::to_vec(&table(task));
    json.expect("a table is plain data").len()
}

fn push(
    table: &mut RunTable,
    task: &Task,
    run: &RunSummary,
    source: &RunSource,
    message: Option<&str>,
) {
    let [queued_ms, started_ms, finished_ms] = [&run.queued_at, &run.started_at, &run.finished_at]
        .map(|time| time.as_ref().map(|time| time.0.as_millisecond()));
    let result = RunResult {
        state: run.state,
        exit_code: run.exit_code,
        reason: run.reason.clone(),
        message: message.map(str::to_owned),
    };

    let index = completion_index(task);
    let earlier_pods = index.map_or(0, |_| earlier_pods(task));
    let times = started_ms.zip(finished_ms);
    let peak_memory_bytes = run
        .peak_memory_bytes
        .and_then(|bytes| u64::try_from(bytes).ok());
    table.push(&RunRow {
        index,
        run: run.attempt.saturating_add(earlier_pods),
        source: Some(source),
        result: &result,
        finished_ms: finished_ms.or(started_ms).or(queued_ms).unwrap_or_default(),
        duration_ms: times
            .map(|(started, finished)| u64::try_from(finished - started).unwrap_or(0)),
        cpu_ms: run.cpu_milliseconds,
        peak_memory_kib: peak_memory_bytes.map(|bytes| bytes.div_ceil(1 << 10)),
    });
}

fn completion_index(task: &Task) -> Option<i32> {
    task.spec.pod.as_ref()?;
    task.labels().get(COMPLETION_INDEX_KEY)?.parse().ok()
}

/// Only a Job with `backoffLimitPerIndex` counts the Pods of an index. For another this is 0.
fn earlier_pods(task: &Task) -> u32 {
    let count = |key: &str| task.annotations().get(key)?.parse::<u32>().ok();
    let failed = count(INDEX_FAILURES_KEY).unwrap_or(0);
    failed.saturating_add(count(INDEX_IGNORED_FAILURES_KEY).unwrap_or(0))
}
