//! The rows of `stoa runs` that stand for many indexes of a Job: those that never ran, those that are
//! still to run, and the summary of a large array.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::{self, job_awaits_parents, job_conditions};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexSet, JobCancellation, is_array, required_completions};
use stoa_why::UnmetDependency;

use super::rows::{RunRow, seconds};
use crate::command::history::RunSet;
use crate::command::work::{failed_indexes, succeeded_indexes};

/// The reason in the row of indexes whose Tasks or rows were deleted.
const RUN_DELETED: &str = "TaskDeleted";

/// Returns rows for those of these failed indexes that have no run: they were cancelled before they
/// started, or their runs were deleted.
pub(super) fn unlisted_failures(job: &Job, unlisted: &IndexSet) -> Vec<RunRow> {
    let cancelled = JobCancellation::indexes(&job.metadata, i32::MAX);
    let groups = [
        (
            unlisted.intersection(&cancelled),
            TaskState::Killed,
            JobCancellation::REASON,
        ),
        (unlisted.without(&cancelled), TaskState::Failed, RUN_DELETED),
    ];
    let groups = groups.into_iter().filter(|group| !group.0.is_empty());
    let rows = groups.map(|(indexes, state, reason)| RunRow {
        name: format!("{}_{indexes}", job.name_any()),
        state,
        reason: Some(reason.to_owned()),
        ..RunRow::default()
    });
    rows.collect()
}

/// Returns a row for the indexes of an array that have succeeded, and whose runs were deleted.
pub(super) fn unlisted_successes(
    job: &Job,
    indexes: Option<&IndexSet>,
    runs: &RunSet,
) -> Option<RunRow> {
    if !is_array(job) {
        return None;
    }
    let mut succeeded = succeeded_indexes(job);
    if let Some(indexes) = indexes {
        succeeded = indexes.intersection(&succeeded);
    }
    let with_row = IndexSet::default().with(runs.runs().iter().filter_map(|run| run.index));
    let unlisted = succeeded.without(&with_row);
    (!unlisted.is_empty()).then(|| RunRow {
        name: format!("{}_{unlisted}", job.name_any()),
        state: TaskState::Finished,
        reason: Some(RUN_DELETED.to_owned()),
        ..RunRow::default()
    })
}

/// Returns how many completions neither run nor have ended, by the Job's status.
pub(super) fn count_left(job: &Job) -> Option<i32> {
    let required = required_completions(&job.metadata, job.spec.as_ref()?.completions)?;
    let status = job.status.as_ref();
    let counts = status.map(|status| [status.succeeded, status.active]);
    let begun: i32 = counts.into_iter().flatten().flatten().sum();
    Some(required - failed_indexes(job).count() - begun)
}

/// Returns those of the indexes, by default all, that have not ended by the Job's status.
pub(super) fn open_indexes(job: &Job, indexes: Option<&IndexSet>) -> IndexSet {
    let completions = job.spec.as_ref().and_then(|spec| spec.completions);
    let all = IndexSet::run_by(&job.metadata, completions.unwrap_or(0));
    let ended = succeeded_indexes(job).union(&failed_indexes(job));
    indexes.unwrap_or(&all).without(&ended)
}

/// Returns how many of these indexes of an array wait. Its runs are newer than its status.
pub(super) fn count_waiting(open: &IndexSet, runs: &RunSet) -> i32 {
    let begun = runs.by_index().filter_map(<[_]>::last).filter(|run| {
        let has_succeeded = runs.row(run).result.state == TaskState::Finished;
        run.index.is_some_and(|index| open.contains(index)) && (has_succeeded || !run.is_recorded)
    });
    open.count() - begun.count() as i32
}

/// Returns the row for the `left` completions that a Job has yet to run, or has given up.
pub(super) fn remainder(job: &Job, left: i32, tasks: &[Task], now: Timestamp) -> Option<RunRow> {
    if left <= 0 {
        return None;
    }
    let mut conditions = job_conditions(job.status.as_ref()).into_iter();
    let end =
        conditions.find(|it| it.status == "True" && matches!(&*it.kind, "Complete" | "Failed"));
    let mut row = RunRow {
        name: format!("job/{}", job.name_any()),
        ..RunRow::default()
    };
    match end {
        Some(end) if end.kind == "Complete" => return None,
        Some(end) => {
            row.state = TaskState::Failed;
            row.reason = end.reason;
        }
        None => {
            let cause = waiting_cause(job, tasks).map(|cause| format!(": {cause}"));
            row.waited_seconds = seconds(job.creation_timestamp().map(|at| at.0), Some(now));
            row.reason = Some(format!("{left} more to run{}", cause.unwrap_or_default()));
        }
    }
    Some(row)
}

pub(super) fn is_complete(job: &Job) -> bool {
    let mut conditions = job_conditions(job.status.as_ref()).into_iter();
    conditions.any(|condition| condition.status == "True" && condition.kind == "Complete")
}

/// Returns why an array waits. The pending Pods of another Job have rows of their own.
fn waiting_cause(job: &Job, pilots: &[Task]) -> Option<String> {
    if !is_array(job) {
        return None;
    }
    let conditions = job_conditions(job.status.as_ref());
    if job_awaits_parents(job) {
        let parents = dependency::of_job(job.metadata.annotations.as_ref());
        let unmet = UnmetDependency::among(parents, &conditions);
        return unmet.first().map(ToString::to_string);
    }
    let obstacle = conditions.into_iter().find(|condition| {
        condition.status == "True" && matches!(&*condition.kind, "ReplicaFailure" | "Suspended")
    });
    if let Some(obstacle) = obstacle {
        return obstacle.reason;
    }
    let statuses = pilots.iter().filter_map(|pilot| pilot.status.as_ref());
    statuses
        .filter(|status| status.state == TaskState::Pending)
        .find_map(|status| {
            Some(format!(
                "{:?}",
                status.waiting.as_ref()?.refusals.first()?.cause
            ))
        })
}

/// Returns a row for each state of an array's indexes, from its status.
pub(super) fn summary(job: &Job) -> Vec<RunRow> {
    let active = job.status.as_ref().and_then(|status| status.active);
    let mut counts = BTreeMap::from([(TaskState::Running, active.unwrap_or(0))]);
    counts.extend(ended_indexes(job).map(|(state, indexes)| (state, indexes.count())));
    count_rows(&job.name_any(), counts)
}

/// Returns the indexes that have ended by an array's status: the finished, the failed and the killed.
pub(super) fn ended_indexes(job: &Job) -> [(TaskState, IndexSet); 3] {
    let failed = failed_indexes(job);
    let cancelled = JobCancellation::indexes(&job.metadata, i32::MAX);
    [
        (TaskState::Finished, succeeded_indexes(job)),
        (TaskState::Failed, failed.without(&cancelled)),
        (TaskState::Killed, failed.intersection(&cancelled)),
    ]
}

/// Like [`summary`], for an array of which only the runs are left.
pub(super) fn summary_of_runs(job: &str, runs: &RunSet) -> Vec<RunRow> {
    let mut counts = BTreeMap::new();
    for run in runs.by_index().filter_map(<[_]>::last) {
        *counts.entry(runs.row(run).result.state).or_insert(0) += 1;
    }
    count_rows(job, counts)
}

fn count_rows(job: &str, mut counts: BTreeMap<TaskState, i32>) -> Vec<RunRow> {
    counts.retain(|_, count| *count > 0);
    let rows = counts.into_iter().map(|(state, count)| {
        let noun = if count == 1 { "index" } else { "indexes" };
        RunRow {
            name: format!("job/{job}"),
            state,
            reason: Some(format!("{count} {noun}")),
            ..RunRow::default()
        }
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_that_has_deleted_its_pods_has_a_row() {
        let failed = json!({"type": "Failed", "status": "True", "reason": "DeadlineExceeded"});
        let job =
            json!({"spec": {"completions": 1, "template": {}}, "status": {"conditions": [failed]}});
        let job = serde_json::from_value(job).unwrap();
        let row = remainder(&job, count_left(&job).unwrap(), &[], Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            json!([row.state, row.reason]),
            json!(["Failed", "DeadlineExceeded"])
        );
    }

    #[test]
    fn the_successes_of_a_deleted_history_have_a_row() {
        let job = json!({
            "metadata": {"name": "j"},
            "spec": {"managedBy": "stoa.dev/array", "template": {}},
            "status": {"completedIndexes": "0-4"},
        });
        let job = serde_json::from_value(job).unwrap();
        let name = |indexes| {
            let indexes = IndexSet::parse(Some(indexes), i32::MAX);
            unlisted_successes(&job, Some(&indexes), &RunSet::default()).map(|row| row.name)
        };
        assert_eq!(name("2-9").as_deref(), Some("j_2-4"));
        assert_eq!(name("5"), None);
    }

    #[test]
    fn a_large_array_has_a_row_for_each_state() {
        let refused = json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"});
        let job = json!({
            "metadata": {"name": "j", "annotations": {"stoa.dev/cancel": "501"}},
            "spec": {"managedBy": "stoa.dev/array", "completions": 1_000, "template": {}},
            "status": {
                "succeeded": 500, "completedIndexes": "0-499", "failedIndexes": "500-502",
                "conditions": [refused],
            },
        });
        let job = serde_json::from_value(job).unwrap();
        let left = count_left(&job).unwrap();
        assert_eq!(left, open_indexes(&job, None).count());
        let mut rows = summary(&job);
        rows.extend(remainder(&job, left, &[], Timestamp::UNIX_EPOCH));
        let rows = Vec::from_iter(rows.iter().map(|row| json!([row.state, row.reason])));
        let expected = json!([
            ["Finished", "500 indexes"],
            ["Failed", "2 indexes"],
            ["Killed", "1 index"],
            ["Pending", "497 more to run: FailedCreate"],
        ]);
        assert_eq!(json!(rows), expected);
    }
}
