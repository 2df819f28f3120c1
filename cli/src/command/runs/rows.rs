//! Computes the rows of `stoa runs` from Tasks, which include those of Pods, and from Jobs.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use manifests::dependency::job_conditions;
use manifests::kinds::{RunSummary, Task};
use manifests::lifecycle::TaskState;
use manifests::workload::{
    COMPLETION_INDEX_KEY, IndexSet, JOB_NAME_LABEL, JobCancellation, required_completions,
};
use serde::Serialize;
use why::UnmetDependency;

use crate::command::work::index_of;

/// One run, or the Pods that a Job has yet to create.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RunRow {
    pub(super) name: String,
    /// Counts the runs of a task or of an index, from 1.
    pub(super) run: Option<u32>,
    pub(super) waited_seconds: Option<u64>,
    pub(super) run_seconds: Option<u64>,
    pub(super) peak_memory_bytes: Option<i64>,
    pub(super) state: TaskState,
    pub(super) exit_code: Option<i32>,
    pub(super) reason: Option<String>,
}

/// Returns the rows in the order in which the tasks were created.
pub(super) fn all(mut tasks: Vec<Task>, jobs: &[Job], now: Timestamp) -> Vec<RunRow> {
    tasks.sort_by_key(Task::queued_us);
    let submitted = BTreeMap::from_iter(
        jobs.iter()
            .map(|it| (it.name_any(), it.creation_timestamp())),
    );
    let mut runs_of_index: BTreeMap<_, u32> = BTreeMap::new();
    let mut rows = Vec::new();
    for task in &tasks {
        let Some(status) = &task.status else { continue };
        let mut current = status.run_summary();
        let labels = task.labels();
        if let Some(key @ (job, _)) = labels
            .get(JOB_NAME_LABEL)
            .zip(labels.get(COMPLETION_INDEX_KEY))
        {
            current.attempt = *runs_of_index
                .entry(key)
                .and_modify(|it| *it += 1)
                .or_insert(0);
            // An index has waited for its parents and the throttle before it had a Pod.
            if current.attempt == 0
                && let Some(Some(since)) = submitted.get(job)
                && let Some(queued) = &mut current.queued_at
            {
                queued.0 = since.0;
            }
        }
        if let Some(unmet) = UnmetDependency::of_task(task).first() {
            current.reason = Some(unmet.to_string());
        }
        let runs = status.earlier_runs.iter().chain([&current]);
        rows.extend(runs.map(|run| row(task.name_any(), run, now)));
    }
    rows.extend(unlisted_failures(&tasks, jobs));
    rows.extend(jobs.iter().filter_map(|job| remainder(job, now)));
    rows
}

fn row(name: String, run: &RunSummary, now: Timestamp) -> RunRow {
    let [queued, started, finished] =
        [&run.queued_at, &run.started_at, &run.finished_at].map(|at| at.as_ref().map(|at| at.0));
    let end = if run.state.is_terminal() {
        finished
    } else {
        Some(now)
    };
    RunRow {
        name,
        run: Some(run.attempt.saturating_add(1)),
        waited_seconds: seconds(queued, started.or(end)),
        run_seconds: seconds(started, end),
        peak_memory_bytes: run.peak_memory_bytes,
        state: run.state,
        exit_code: run.exit_code,
        reason: run.reason.clone(),
    }
}

/// Returns rows for the failed indexes that have no task: they were cancelled before they started, or
/// their tasks were deleted.
fn unlisted_failures(tasks: &[Task], jobs: &[Job]) -> Vec<RunRow> {
    let mut listed: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for task in tasks {
        if let Some(job) = task.labels().get(JOB_NAME_LABEL) {
            listed.entry(job).or_default().extend(index_of(task));
        }
    }

    let mut rows = Vec::new();
    for job in jobs {
        let Some(status) = &job.status else { continue };
        let name = job.name_any();
        let with_task =
            IndexSet::default().with(listed.remove(name.as_str()).into_iter().flatten());
        let unlisted =
            IndexSet::parse(status.failed_indexes.as_deref(), i32::MAX).without(&with_task);
        let cancelled = JobCancellation::indexes(&job.metadata, i32::MAX);
        for (indexes, state, reason) in [
            (
                unlisted.intersection(&cancelled),
                TaskState::Killed,
                JobCancellation::REASON,
            ),
            (
                unlisted.without(&cancelled),
                TaskState::Failed,
                "TaskDeleted",
            ),
        ] {
            if !indexes.is_empty() {
                rows.push(RunRow {
                    name: format!("{name}_{indexes}"),
                    state,
                    reason: Some(reason.to_owned()),
                    ..RunRow::default()
                });
            }
        }
    }
    rows
}

/// Returns the row for what a Job has yet to run, or has given up.
fn remainder(job: &Job, now: Timestamp) -> Option<RunRow> {
    let status = job.status.as_ref()?;
    let mut conditions = job_conditions(Some(status)).into_iter();
    let end =
        conditions.find(|it| it.status == "True" && matches!(&*it.kind, "Complete" | "Failed"));
    let required = required_completions(&job.metadata, job.spec.as_ref()?.completions)?;
    let failed = IndexSet::parse(status.failed_indexes.as_deref(), i32::MAX).count();
    let left = required - failed - status.succeeded.unwrap_or(0) - status.active.unwrap_or(0);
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
            row.waited_seconds = seconds(job.creation_timestamp().map(|at| at.0), Some(now));
            row.reason = Some(format!("{left} more to run"));
        }
    }
    (left > 0).then_some(row)
}

/// The two times can come from different clocks.
fn seconds(from: Option<Timestamp>, to: Option<Timestamp>) -> Option<u64> {
    Some(to?.duration_since(from?).as_secs().try_into().unwrap_or(0))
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
        let row = remainder(&serde_json::from_value(job).unwrap(), Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            json!([row.state, row.reason]),
            json!(["Failed", "DeadlineExceeded"])
        );
    }

    #[test]
    fn each_run_has_its_own_wait_time_and_result() {
        let at = |second: u32| format!("1970-01-01T00:00:{second:02}.000000Z");
        let index =
            json!({"name": "j-1", "labels": {JOB_NAME_LABEL: "j", COMPLETION_INDEX_KEY: "1"}});
        let failed = json!({
            "state": "Failed", "exitCode": 3,
            "queuedAt": at(5), "startedAt": at(7), "finishedAt": at(10), "requeuedAt": at(20),
        });
        let again =
            json!({"attempt": 1, "exitCode": 3, "queuedAt": at(5), "earlierRuns": [failed]});
        let running = json!({"state": "Running", "queuedAt": at(20), "startedAt": at(21)});
        let tasks = [
            (&json!({"name": "t"}), again),
            (&index, running),
            (&index, failed),
        ]
        .map(|(metadata, status)| {
            let task = json!({"metadata": metadata, "spec": {}, "status": status});
            serde_json::from_value::<Task>(task).unwrap()
        });
        let job = json!({
            "metadata": {"name": "j", "creationTimestamp": at(1)},
            "spec": {"completions": 3, "template": {}}, "status": {"active": 1},
        });
        let jobs = [serde_json::from_value(job).unwrap()];
        let rows = all(tasks.into(), &jobs, at(30).parse().unwrap()).into_iter();
        let rows = rows.map(|it| {
            json!([
                it.name,
                it.run,
                it.waited_seconds,
                it.run_seconds,
                it.exit_code
            ])
        });
        let expected = [
            json!(["t", 1, 2, 3, 3]),
            json!(["t", 2, 10, null, null]),
            json!(["j-1", 1, 6, 3, 3]),
            json!(["j-1", 2, 1, 9, null]),
            json!(["job/j", null, 29, null, null]),
        ];
        assert_eq!(Vec::from_iter(rows), expected);
    }
}
