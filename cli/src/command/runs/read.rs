//! Reads the Tasks, Jobs and histories that `stoa runs` lists.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::WorkKind;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::workload::{IndexSet, JOB_NAME_LABEL, is_array, required_completions};

use super::listing::RunListing;
use super::stored_rows::{LaterRuns, StoredRows};
use super::{job_rows, rows};
use crate::cluster::{ClusterConnection, decode};
use crate::command::history::{self, RowFilter, RunSet, displaced};
use crate::command::work::{self, list_tasks};
use crate::exit::{CliExitCode, CliResult};
use crate::{ambient, output};

/// In the list of a namespace, an array with more indexes is summarised, so that it does not bury the rest.
const LISTED_INDEXES_MAX: i32 = 100;

/// How the list of a namespace shows an array with more than [`LISTED_INDEXES_MAX`] indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LargeArrays {
    Summarised,
    Listed,
}

/// Which runs of a Job to list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunScope<'a> {
    /// `None` means all.
    pub(super) indexes: Option<&'a IndexSet>,
    /// Whether to list only the last run of each index of an array.
    pub(super) is_last_only: bool,
}

/// Lists the runs of `NAME`, `KIND/NAME` or `NAME_7`, which may have been displaced.
pub(super) async fn named(cluster: &ClusterConnection, text: &str) -> CliResult<RunListing> {
    let (name, indexes) = work::split_indexes(text)?;
    let scope = RunScope {
        indexes: indexes.as_ref(),
        is_last_only: false,
    };
    let missing = match Box::pin(object(cluster, name, scope)).await {
        Err(error) if error.code() == CliExitCode::NotFound => error,
        listing => return listing,
    };

    let found = Box::pin(displaced::find(cluster, text)).await?;
    let found = found.ok_or(missing)?;
    let mut listing = RunListing::default();
    listing.add_stored(0, displaced_rows(&found.work.name, found.runs));
    Ok(listing)
}

/// Lists the runs of an object that exists.
pub(super) async fn object(
    cluster: &ClusterConnection,
    name: &str,
    scope: RunScope<'_>,
) -> CliResult<RunListing> {
    let (work, object) = work::find(cluster, name).await?;
    if let Some(indexes) = scope.indexes {
        work::require_indexes(&work, &object, indexes)?;
    }
    let name = &work.name;
    let mut listing = RunListing::default();
    match work.kind {
        WorkKind::Task => {
            let task = decode(&object)?;
            work::refuse_pilot(&task, "runs")?;
            add_tasks(&mut listing, vec![task]);
        }
        WorkKind::TaskGroup => {
            let tasks = list_tasks(cluster, &format!("stoa.dev/group={name}")).await?;
            add_tasks(&mut listing, tasks);
        }
        WorkKind::Job => {
            let job = Box::new(decode::<Job>(&object)?);
            let tasks = list_tasks(cluster, &format!("{JOB_NAME_LABEL}={name}")).await?;
            let head = if is_array(&job) {
                history::head(cluster, &head_name(&job)).await?
            } else {
                history::head_if_allowed(cluster, &head_name(&job)).await?
            };
            let filter = RowFilter::of(scope.indexes);
            let runs = history::read_runs(cluster, &head, &tasks, filter).await?;
            add_job(&mut listing, &job, tasks, runs, scope);
        }
    }
    Ok(listing.sorted())
}

/// Lists the runs of the whole namespace.
pub(super) async fn namespace(
    cluster: &ClusterConnection,
    large_arrays: LargeArrays,
) -> CliResult<RunListing> {
    let path = work::collection_path(cluster, WorkKind::Job);
    let mut jobs = Vec::new();
    let listed = stoa_why::for_each(cluster.client(), &path, |job: Job| jobs.push(job)).await;
    listed.map_err(|error| cluster.to_cli_error(error))?;
    let mut tasks_by_job: BTreeMap<Option<String>, Vec<Task>> = BTreeMap::new();
    for task in list_tasks(cluster, "").await? {
        let job = task.labels().get(JOB_NAME_LABEL).cloned();
        tasks_by_job.entry(job).or_default().push(task);
    }
    let heads = history::list_heads(cluster, RunHistory::HEAD_LABEL).await?;
    let mut heads = BTreeMap::from_iter(heads.into_iter().map(|head| (head.name_any(), head)));

    let mut listing = RunListing::default();
    for job in &jobs {
        let name = Some(job.name_any());
        let tasks = tasks_by_job.remove(&name).unwrap_or_default();
        let mut head = heads.remove(&head_name(job));
        if large_arrays == LargeArrays::Summarised && is_large_array(job) {
            add_summary(&mut listing, job, &tasks);
            note_summary(cluster, &job.name_any());
            continue;
        }
        if head.is_none() && is_array(job) {
            // It has no rows yet, or the user may not read them, which is an error for an array.
            head = Some(history::head(cluster, &head_name(job)).await?);
        }
        let runs = match &head {
            Some(head) => history::read_runs(cluster, head, &tasks, RowFilter::default()).await?,
            None => RunSet::default(),
        };
        add_job(&mut listing, job, tasks, runs, RunScope::default());
    }

    let mut tasks = Vec::from_iter(tasks_by_job.into_values().flatten());
    for head in heads.values() {
        Box::pin(add_displaced(
            &mut listing,
            cluster,
            head,
            &mut tasks,
            large_arrays,
        ))
        .await?;
    }
    add_tasks(&mut listing, tasks);
    Ok(listing.sorted())
}

/// Adds the rows of a head that has no Job. Removes from `tasks` those that were displaced since their list.
async fn add_displaced(
    listing: &mut RunListing,
    cluster: &ClusterConnection,
    head: &RunHistory,
    tasks: &mut Vec<Task>,
    large_arrays: LargeArrays,
) -> CliResult {
    let job = displaced::job_name(head);
    if job.is_none() && head.name_any() != RunHistory::TASKS_HEAD {
        return Ok(());
    }
    let job = job.unwrap_or_default();
    let runs = history::read_runs(cluster, head, &[], RowFilter::default()).await?;
    tasks.retain(|task| !runs.has_source(task));

    let first_end_ms = runs.runs().iter().map(|run| run.finished_ms).min();
    let since_us = first_end_ms.unwrap_or(0).saturating_mul(1_000);
    if large_arrays == LargeArrays::Summarised
        && runs.is_array()
        && runs.by_index().count() > LISTED_INDEXES_MAX as usize
    {
        listing.add_rows(since_us, job_rows::summary_of_runs(job, &runs));
        note_summary(cluster, job);
    } else {
        let mut stored = displaced_rows(job, runs);
        if job.is_empty() {
            stored.later.names = tasks.iter().map(Task::name_any).collect();
        }
        listing.add_stored(since_us, stored);
    }
    Ok(())
}

fn displaced_rows(job: &str, runs: RunSet) -> StoredRows {
    StoredRows {
        job: job.to_owned(),
        runs,
        ..StoredRows::default()
    }
}

fn add_tasks(listing: &mut RunListing, tasks: Vec<Task>) {
    for (since_us, rows) in rows::of_tasks(tasks, None, &RunSet::default(), ambient::now()) {
        listing.add_rows(since_us, rows);
    }
}

fn add_job(
    listing: &mut RunListing,
    job: &Job,
    mut tasks: Vec<Task>,
    runs: RunSet,
    scope: RunScope<'_>,
) {
    let now = ambient::now();
    let mut failed = work::failed_indexes(job);
    if let Some(indexes) = scope.indexes {
        failed = failed.intersection(indexes);
        tasks.retain(|task| work::index_of(task).is_none_or(|index| indexes.contains(index)));
    }
    let with_task = IndexSet::default().with(tasks.iter().filter_map(work::index_of));
    let failed = failed.without(&with_task);
    let with_row = runs.runs().iter().filter_map(|run| run.index);
    let with_row = IndexSet::default().with(with_row.filter(|index| failed.contains(*index)));
    let mut last_rows = job_rows::unlisted_failures(job, &failed.without(&with_row));
    last_rows.extend(job_rows::unlisted_successes(job, scope.indexes, &runs));

    let open = job_rows::open_indexes(job, scope.indexes);
    let left = if is_array(job) {
        job_rows::count_waiting(&open, &runs)
    } else if scope.indexes.is_some() {
        open.without(&with_task).count()
    } else {
        job_rows::count_left(job).unwrap_or(0)
    };
    last_rows.extend(job_rows::remainder(job, left, &tasks, now));

    tasks.retain(|task| !runs.has_source(task));
    // The failed Pods of a Job that has succeeded leave nothing to fix.
    let is_complete = !is_array(job) && job_rows::is_complete(job);
    let submitted = job.creation_timestamp().map(|at| at.0);
    let of_tasks = rows::of_tasks(tasks, submitted, &runs, now);
    let stored = StoredRows {
        job: job.name_any(),
        submitted_ms: submitted.map(|at| at.as_millisecond()),
        runs,
        is_last_only: scope.is_last_only,
        later: LaterRuns {
            indexes: with_task,
            is_complete,
            ..LaterRuns::default()
        },
    };
    let mut last_us = submitted_us(job);
    listing.add_stored(last_us, stored);
    for (since_us, mut rows) in of_tasks {
        rows.iter_mut()
            .for_each(|row| row.is_superseded |= is_complete);
        last_us = last_us.max(since_us);
        listing.add_rows(since_us, rows);
    }
    listing.add_rows(last_us, last_rows);
}

fn is_large_array(job: &Job) -> bool {
    let completions = job.spec.as_ref().and_then(|spec| spec.completions);
    is_array(job) && required_completions(&job.metadata, completions) > Some(LISTED_INDEXES_MAX)
}

fn add_summary(listing: &mut RunListing, job: &Job, pilots: &[Task]) {
    let mut rows = job_rows::summary(job);
    let left = job_rows::count_left(job).unwrap_or(0);
    rows.extend(job_rows::remainder(job, left, pilots, ambient::now()));
    listing.add_rows(submitted_us(job), rows);
}

fn note_summary(cluster: &ClusterConnection, job: &str) {
    let namespace = cluster.namespace_flag(&cluster.namespace);
    output::note(&format!(
        "job/{job} is summarised; `stoa runs job/{job}{namespace}` lists its runs"
    ));
}

/// A creation time has whole seconds. Its last microsecond keeps the Job behind a task that was
/// submitted just before it.
fn submitted_us(job: &Job) -> i64 {
    let created = job.creation_timestamp();
    created.map_or(0, |at| at.0.as_microsecond() + 999_999)
}

pub(super) fn head_name(job: &Job) -> String {
    RunHistory::job_head_name(&job.name_any(), &job.uid().unwrap_or_default())
}
