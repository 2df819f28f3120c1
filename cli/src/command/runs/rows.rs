//! The row of `stoa runs`, and those of Tasks, which include the Tasks of Pods.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use serde::Serialize;
use stoa_manifests::kinds::run_table::RunSource;
use stoa_manifests::kinds::{RunSummary, Task};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, ResourceList};
use stoa_manifests::workload::JOB_NAME_LABEL;
use stoa_why::UnmetDependency;

use crate::command::history::RunSet;
use crate::command::work::index_of;

/// One run, or several indexes of a Job.
#[derive(Clone, Debug, Default, Serialize)]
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
    pub(super) host: Option<String>,
    pub(super) cpu_milliseconds: Option<u64>,
    pub(super) user: Option<String>,
    pub(super) started_at: Option<MicroTime>,
    pub(super) finished_at: Option<MicroTime>,
    pub(super) request: Option<RunRequest>,
    pub(super) index: Option<i32>,
    pub(super) item: Option<String>,
    /// Whether its task or index has a later run, or its Job needs none.
    #[serde(skip)]
    pub(super) is_superseded: bool,
}

/// The resources that a run has requested.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RunRequest {
    pub(super) cpus: f64,
    pub(super) memory_bytes: u64,
    pub(super) gpus: u64,
    pub(super) disk_bytes: u64,
}

impl RunRequest {
    pub(super) fn of(list: &ResourceList) -> Option<Self> {
        if list.is_empty() {
            return None;
        }
        let resources = list.exact().ok()?;
        let units = |name| u64::try_from(resources.get(name).get() / 1_000).unwrap_or(0);
        Some(Self {
            cpus: resources.get(CPUS).get() as f64 / 1e3,
            memory_bytes: units(MEM),
            gpus: units(GPUS),
            disk_bytes: units(DISK),
        })
    }
}

/// Returns the rows of each task that is no pilot, with the time at which it was queued, in that order.
/// For the tasks of a Job, `submitted` is its creation, and `displaced` has its earlier runs.
pub(super) fn of_tasks(
    mut tasks: Vec<Task>,
    submitted: Option<Timestamp>,
    displaced: &RunSet,
    now: Timestamp,
) -> Vec<(i64, Vec<RunRow>)> {
    tasks.retain(|task| task.spec.pilot.is_none());
    tasks.sort_by_key(Task::queued_us);
    let mut runs_of_index: BTreeMap<_, u32> = BTreeMap::new();
    let last_of_index = BTreeMap::from_iter(
        (tasks.iter()).filter_map(|task| Some((job_and_index(task)?, task.name_any()))),
    );
    let mut all = Vec::new();
    for task in &tasks {
        let Some(status) = &task.status else { continue };
        let mut current = status.run_summary();
        if let Some(key @ (_, index)) = job_and_index(task) {
            current.attempt = *runs_of_index
                .entry(key)
                .and_modify(|count| *count += 1)
                .or_insert(displaced.count_of_index(index) as u32);
            // An index has waited for its parents and the throttle before it had a Pod.
            if current.attempt == 0
                && let Some(since) = submitted
                && let Some(queued) = &mut current.queued_at
            {
                queued.0 = since;
            }
        }
        if let Some(unmet) = UnmetDependency::of_task(task).first() {
            current.reason = Some(unmet.to_string());
        }

        let earlier = status.earlier_runs.iter();
        let mut rows = Vec::from_iter(earlier.map(|run| row(task, run, now)));
        rows.iter_mut().for_each(|row| row.is_superseded = true);
        let mut last = row(task, &current, now);
        let latest = job_and_index(task).and_then(|key| last_of_index.get(&key));
        last.is_superseded = latest.is_some_and(|name| *name != last.name);
        rows.push(last);
        all.push((task.queued_us(), rows));
    }
    all
}

fn job_and_index(task: &Task) -> Option<(&String, i32)> {
    task.labels().get(JOB_NAME_LABEL).zip(index_of(task))
}

fn row(task: &Task, run: &RunSummary, now: Timestamp) -> RunRow {
    let [queued, started, finished] =
        [&run.queued_at, &run.started_at, &run.finished_at].map(|at| at.as_ref().map(|at| at.0));
    let end = if run.state.is_terminal() {
        finished
    } else {
        Some(now)
    };
    let source = RunSource::of_run(task, run);
    RunRow {
        name: source.task,
        run: Some(run.attempt.saturating_add(1)),
        waited_seconds: seconds(queued, started.or(end)),
        run_seconds: seconds(started, end),
        peak_memory_bytes: run.peak_memory_bytes,
        state: run.state,
        exit_code: run.exit_code,
        reason: run.reason.clone(),
        host: source.agent,
        cpu_milliseconds: run.cpu_milliseconds,
        user: source.user,
        started_at: started.map(MicroTime),
        finished_at: finished.map(MicroTime),
        request: RunRequest::of(&source.resources),
        index: index_of(task),
        ..RunRow::default()
    }
}

/// The two times can come from different clocks.
pub(super) fn seconds(from: Option<Timestamp>, to: Option<Timestamp>) -> Option<u64> {
    Some(to?.duration_since(from?).as_secs().try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::workload::COMPLETION_INDEX_KEY;

    use super::*;

    #[test]
    fn each_run_has_its_own_wait_time_and_result() {
        let at = |second: u32| format!("1970-01-01T00:00:{second:02}.000000Z");
        let labels = json!({JOB_NAME_LABEL: "j", COMPLETION_INDEX_KEY: "1"});
        let failed = json!({
            "state": "Failed", "exitCode": 3,
            "queuedAt": at(5), "startedAt": at(7), "finishedAt": at(10), "requeuedAt": at(20),
        });
        let again =
            json!({"attempt": 1, "exitCode": 3, "queuedAt": at(5), "earlierRuns": [failed]});
        let running = json!({"state": "Running", "queuedAt": at(20), "startedAt": at(21)});
        let tasks = [
            (&json!({"name": "t"}), again),
            (&json!({"name": "j-1-b", "labels": labels}), running),
            (&json!({"name": "j-1-a", "labels": labels}), failed),
        ]
        .map(|(metadata, status)| {
            let task = json!({"metadata": metadata, "spec": {}, "status": status});
            serde_json::from_value::<Task>(task).unwrap()
        });
        let submitted = at(1).parse().ok();
        let now = at(30).parse().unwrap();
        let rows = of_tasks(tasks.into(), submitted, &RunSet::default(), now);
        let rows = rows.into_iter().flat_map(|(_, rows)| rows);
        let rows = rows.map(|it| {
            json!([
                it.name,
                it.run,
                it.waited_seconds,
                it.run_seconds,
                it.exit_code,
                it.is_superseded
            ])
        });
        let expected = [
            json!(["t", 1, 2, 3, 3, true]),
            json!(["t", 2, 10, null, null, false]),
            json!(["j-1-a", 1, 6, 3, 3, true]),
            json!(["j-1-b", 2, 1, 9, null, false]),
        ];
        assert_eq!(Vec::from_iter(rows), expected);
    }
}
