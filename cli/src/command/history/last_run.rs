//! Finds the last run of `NAME_7` or of a displaced task, for `cp` and `exec`.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::workload::{IndexSet, JOB_UID_LABEL, is_array};

use super::{RowFilter, RunOrigin, RunSet, StoredRun, displaced};
use crate::cluster::{ClusterConnection, decode};
use crate::command::work;
use crate::exit::{CliError, CliExitCode, CliResult};

/// Where the last run of an index is.
#[derive(Debug)]
pub(in crate::command) enum LastRun {
    /// The name of its own Task.
    Task(String),
    Row(Box<LastRow>),
}

/// A run that has no Task of its own.
#[derive(Debug)]
pub(in crate::command) struct LastRow {
    pub(in crate::command) origin: RunOrigin,
    pub(in crate::command) run: StoredRun,
    pub(in crate::command) is_running: bool,
}

impl LastRow {
    fn of(mut runs: RunSet) -> Option<Self> {
        runs.retain_started();
        let run = runs.runs().last()?;
        Some(Self {
            origin: runs.origin(run).clone(),
            run: *run,
            is_running: runs.is_running(run),
        })
    }
}

/// Returns the last run of a task that has been displaced.
pub(in crate::command) async fn of_displaced_task(
    cluster: &ClusterConnection,
    name: &str,
) -> CliResult<Option<LastRow>> {
    let found = Box::pin(displaced::find(cluster, &format!("task/{name}"))).await?;
    Ok(found.and_then(|found| LastRow::of(found.runs)))
}

/// Returns the last run of `NAME_7` that has started, or `None` if the text names no index.
pub(in crate::command) async fn of_index(
    cluster: &ClusterConnection,
    text: &str,
) -> CliResult<Option<LastRun>> {
    let (name, Some(index)) = work::split_indexes(text)? else {
        return Ok(None);
    };
    if index.count() != 1 {
        let error = CliError::usage(format!("{text} names several indexes"));
        return Err(error.hint(format!("name one, as in {name}_7")));
    }
    let work = WorkRef::parse(name, WorkKind::Job);
    let work = work.map_err(|problem| CliError::usage(format!("{text:?}: {problem}")))?;

    let last = match cluster.find(&work::object_path(cluster, &work)).await? {
        Some(object) => {
            work::require_indexes(&work, &object, &index)?;
            let job = Box::new(decode::<Job>(&object)?);
            Box::pin(of_job(cluster, &job, &index)).await?
        }
        None => {
            let found = Box::pin(displaced::find(cluster, text)).await?;
            let missing = format!("namespace {} has no {work}", cluster.namespace);
            let found = found.ok_or(CliError::new(missing).with_code(CliExitCode::NotFound))?;
            LastRow::of(found.runs).map(|row| LastRun::Row(Box::new(row)))
        }
    };
    let namespace = cluster.namespace_flag(&cluster.namespace);
    let error = CliError::new(format!("{text} has no run that has started"));
    last.map(Some)
        .ok_or(error.hint(format!("see `stoa runs {text}{namespace}`")))
}

async fn of_job(
    cluster: &ClusterConnection,
    job: &Job,
    index: &IndexSet,
) -> CliResult<Option<LastRun>> {
    let uid = job.uid().unwrap_or_default();
    let tasks = work::list_tasks(cluster, &format!("{JOB_UID_LABEL}={uid}")).await?;
    if !is_array(job) {
        let own = tasks
            .iter()
            .filter(|task| work::index_of(task).is_some_and(|own| index.contains(own)));
        if let Some(task) = own.max_by_key(|task| task.queued_us()) {
            return Ok(Some(LastRun::Task(task.name_any())));
        }
    }

    let head = super::head(cluster, &RunHistory::job_head_name(&job.name_any(), &uid)).await?;
    let runs = super::read_runs(cluster, &head, &tasks, RowFilter::of(Some(index))).await?;
    Ok(LastRow::of(runs).map(|row| LastRun::Row(Box::new(row))))
}
