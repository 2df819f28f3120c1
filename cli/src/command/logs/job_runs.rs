//! Finds the runs of an array or another Job. They are read from its Tasks and its history.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::workload::{IndexSet, JOB_UID_LABEL, is_array};

use crate::cluster::{ClusterConnection, JSON, decode, with_query};
use crate::command::history::{self, RowFilter, RunSet};
use crate::command::pod_choice::has_started;
use crate::command::task_paths::{self, TaskPaths};
use crate::command::work;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::{StatusFinality, finality};
use crate::follow::ChangeFeed;
use crate::output;
use crate::wait::blocked::is_confirmed;

/// The Job that an argument names, and the indexes if it names some.
#[derive(Debug)]
pub(super) struct JobRuns {
    pub(super) job: WorkRef,
    pub(super) is_array: bool,
    /// The name of the first container of its template.
    pub(super) container: Option<String>,
    /// `job/NAME` means one Pod, as in kubectl.
    pub(super) means_one_pod: bool,
    /// Whether it takes several runs even if none fails.
    pub(super) has_several: bool,
    /// Whether no further run could start when the Job was found.
    pub(super) had_ended: bool,
    argument: String,
    indexes: Option<IndexSet>,
    uid: String,
}

/// The runs of an ordinary Job, each kind by index and then by age.
#[derive(Debug, Default)]
pub(super) struct StartedRuns {
    pub(super) tasks: Vec<Task>,
    pub(super) displaced: RunSet,
}

impl StartedRuns {
    pub(super) fn count(&self) -> usize {
        self.tasks.len() + self.displaced.runs().len()
    }
}

impl JobRuns {
    /// Returns `None` if the argument names no Job. A task of the same name comes first.
    pub(super) async fn find(cluster: &ClusterConnection, text: &str) -> CliResult<Option<Self>> {
        let (name, _) = text.split_once('_').unwrap_or((text, ""));
        let Ok(
            job @ WorkRef {
                kind: WorkKind::Job,
                ..
            },
        ) = WorkRef::parse(name, WorkKind::Job)
        else {
            return Ok(None);
        };
        let Some(object) =
            task_paths::read::<Value>(cluster, &work::object_path(cluster, &job)).await?
        else {
            return Ok(None);
        };
        if text == job.name {
            let paths = TaskPaths::new(cluster, text)?;
            for path in [&paths.task, &paths.pod] {
                if task_paths::read::<Value>(cluster, path).await?.is_some() {
                    return Ok(None);
                }
            }
        }

        let (_, indexes) = work::split_indexes(text)?;
        if let Some(indexes) = &indexes {
            work::require_indexes(&job, &object, indexes)?;
        }
        let decoded: Job = decode(&object)?;
        let spec = decoded.spec.as_ref();
        let count = match (&indexes, spec.and_then(|spec| spec.completions)) {
            (Some(indexes), _) => indexes.count(),
            (None, Some(completions)) => IndexSet::run_by(&decoded.metadata, completions).count(),
            (None, None) => spec.and_then(|spec| spec.parallelism).unwrap_or(1),
        };
        let had_ended = has_ended(cluster, &job, &object, indexes.as_ref()).await?;
        let container = spec.and_then(|spec| spec.template.spec.as_ref()?.containers.first());
        Ok(Some(Self {
            job,
            is_array: is_array(&decoded),
            container: container.map(|container| container.name.clone()),
            means_one_pod: means_one_run(text),
            has_several: count > 1,
            had_ended,
            argument: text.to_owned(),
            indexes,
            uid: decoded.uid().unwrap_or_default(),
        }))
    }

    /// Returns the runs of an ordinary Job that have started.
    pub(super) async fn started(&self, cluster: &ClusterConnection) -> CliResult<StartedRuns> {
        let mut tasks = self.tasks(cluster).await?;
        let head = history::head_if_allowed(cluster, &self.head_name()).await?;
        let filter = RowFilter::of(self.indexes.as_ref());
        let mut displaced = history::read_runs(cluster, &head, &[], filter).await?;
        displaced.retain_started();
        tasks.retain(|task| self.is_started_run(task) && !displaced.has_source(task));
        tasks.sort_by_key(|task| (work::index_of(task), task.queued_us()));
        Ok(StartedRuns { tasks, displaced })
    }

    /// Returns the runs of an array that have started, and the number of its chunks. `first_chunk`
    /// chooses from that number where to begin.
    pub(super) async fn started_in_pilots(
        &self,
        cluster: &ClusterConnection,
        first_chunk: impl Fn(usize) -> usize,
    ) -> CliResult<(RunSet, usize)> {
        let pilots = self.tasks(cluster).await?;
        let head = history::head(cluster, &self.head_name()).await?;
        let chunks = head.spec.chunks.len();
        let filter = RowFilter {
            indexes: self.indexes.as_ref(),
            first_chunk: first_chunk(chunks),
        };
        let mut runs = history::read_runs(cluster, &head, &pilots, filter).await?;
        runs.retain_started();
        Ok((runs, chunks))
    }

    /// Whether no further run can start. Fails if the Job has been deleted.
    pub(super) async fn has_ended(&self, cluster: &ClusterConnection) -> CliResult<bool> {
        let object = cluster.find(&work::object_path(cluster, &self.job)).await?;
        let object = object.ok_or_else(|| self.deleted())?;
        if !self.is_live(&object)? {
            return Err(self.deleted());
        }
        has_ended(cluster, &self.job, &object, self.indexes.as_ref()).await
    }

    /// Whether a task of the Job has started, and has one of the indexes.
    pub(super) fn is_started_run(&self, task: &Task) -> bool {
        let is_selected = self.indexes.as_ref().is_none_or(|indexes| {
            work::index_of(task).is_some_and(|index| indexes.contains(index))
        });
        let mut containers = task.status.iter().flat_map(|status| &status.containers);
        is_selected && containers.any(has_started)
    }

    /// Lists and watches all tasks of the Job.
    pub(super) fn watch_tasks(&self, cluster: &ClusterConnection) -> ChangeFeed {
        let tasks = work::collection_path(cluster, WorkKind::Task);
        let path = with_query(&tasks, &[("labelSelector", &self.selector())]);
        ChangeFeed::new(cluster, path, JSON).retry_forever()
    }

    /// Waits until no further run can start. Fails if the Job is deleted before that.
    pub(super) async fn until_ended(&self, cluster: &ClusterConnection) -> CliResult {
        let jobs = work::collection_path(cluster, WorkKind::Job);
        let field = format!("metadata.name={}", self.job.name);
        let path = with_query(&jobs, &[("fieldSelector", &field)]);
        let mut feed = ChangeFeed::new(cluster, path, JSON).retry_forever();
        let mut is_listed = false;
        loop {
            match feed.next().await? {
                ListWatchUpdate::Reset => is_listed = false,
                ListWatchUpdate::Item(object) => {
                    if !self.is_live(&object)? {
                        break;
                    }
                    if has_ended(cluster, &self.job, &object, self.indexes.as_ref()).await? {
                        return Ok(());
                    }
                    is_listed = true;
                }
                ListWatchUpdate::Synced(_) if is_listed => {}
                ListWatchUpdate::Synced(_) | ListWatchUpdate::Deleted(_) => break,
            }
        }
        Err(self.deleted())
    }

    pub(super) fn note_waiting(&self, cluster: &ClusterConnection) {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        output::note(&format!(
            "Waiting for a run to start; see `stoa why {}{namespace}`",
            self.job
        ));
    }

    /// Returns the error for runs that have no logs.
    pub(super) fn none_started(&self, cluster: &ClusterConnection) -> CliError {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        let text = format!(
            "{} has no run that has started and still exists",
            self.argument
        );
        CliError::new(text).hint(format!("see `stoa runs {}{namespace}`", self.job))
    }

    fn is_live(&self, object: &Value) -> CliResult<bool> {
        let metadata = decode::<Job>(object)?.metadata;
        Ok(metadata.uid.as_ref() == Some(&self.uid) && metadata.deletion_timestamp.is_none())
    }

    fn deleted(&self) -> CliError {
        let error = CliError::new(format!("{} was deleted before it ended", self.job));
        error.with_code(CliExitCode::NotFound)
    }

    async fn tasks(&self, cluster: &ClusterConnection) -> CliResult<Vec<Task>> {
        work::list_tasks(cluster, &self.selector()).await
    }

    fn head_name(&self) -> String {
        RunHistory::job_head_name(&self.job.name, &self.uid)
    }

    fn selector(&self) -> String {
        format!("{JOB_UID_LABEL}={}", self.uid)
    }
}

/// Whether an argument is `job/NAME` without indexes.
pub(super) fn means_one_run(text: &str) -> bool {
    text.contains('/') && !text.contains('_')
}

/// Whether the Job has ended, or all of these indexes have.
async fn has_ended(
    cluster: &ClusterConnection,
    job: &WorkRef,
    object: &Value,
    indexes: Option<&IndexSet>,
) -> CliResult<bool> {
    match (finality("Job", object), indexes) {
        (StatusFinality::Final(result, _), _) => Ok(is_confirmed(cluster, job, &result).await),
        (StatusFinality::Stale, _) | (StatusFinality::Open, None) => Ok(false),
        (StatusFinality::Open, Some(indexes)) => {
            let job: Job = decode(object)?;
            let ended = work::succeeded_indexes(&job).union(&work::failed_indexes(&job));
            Ok(indexes.without(&ended).is_empty())
        }
    }
}
