//! Finds the runs of an array or another Job. They are read from its Tasks, which outlive their Pods.

use client::ListWatchUpdate;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use manifests::dependency::{WorkKind, WorkRef};
use manifests::kinds::Task;
use manifests::workload::{IndexSet, JOB_UID_LABEL};
use serde_json::Value;

use crate::cluster::{ClusterConnection, JSON, decode, with_query};
use crate::command::pod_choice::has_started;
use crate::command::task_paths::{self, TaskPaths};
use crate::command::work;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::{StatusFinality, finality};
use crate::follow::ChangeFeed;
use crate::wait::blocked::is_confirmed;

/// The Job that an argument names, and the indexes if it names some.
#[derive(Debug)]
pub(super) struct JobRuns {
    pub(super) job: WorkRef,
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
        Ok(Some(Self {
            job,
            means_one_pod: text.contains('/') && indexes.is_none(),
            has_several: count > 1,
            had_ended,
            argument: text.to_owned(),
            indexes,
            uid: decoded.uid().unwrap_or_default(),
        }))
    }

    /// Returns the runs that have started, by index and then by age.
    pub(super) async fn started(&self, cluster: &ClusterConnection) -> CliResult<Vec<Task>> {
        let mut tasks = work::list_tasks(cluster, &self.selector()).await?;
        tasks.retain(|task| self.is_started_run(task));
        tasks.sort_by_key(|task| (work::index_of(task), task.queued_us()));
        Ok(tasks)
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
                    let metadata = decode::<Job>(&object)?.metadata;
                    if metadata.uid.as_ref() != Some(&self.uid)
                        || metadata.deletion_timestamp.is_some()
                    {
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
        let error = CliError::new(format!("{} was deleted before it ended", self.job));
        Err(error.with_code(CliExitCode::NotFound))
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

    fn selector(&self) -> String {
        format!("{JOB_UID_LABEL}={}", self.uid)
    }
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
            let status = decode::<Job>(object)?.status.unwrap_or_default();
            let completed = IndexSet::parse(status.completed_indexes.as_deref(), i32::MAX);
            let failed = IndexSet::parse(status.failed_indexes.as_deref(), i32::MAX);
            Ok(indexes.without(&completed.union(&failed)).is_empty())
        }
    }
}
