//! Finds the runs of an array or another Job. They are read from its Tasks, which outlive their Pods.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use manifests::dependency::{WorkKind, WorkRef};
use manifests::kinds::Task;
use manifests::workload::{IndexSet, JOB_UID_LABEL};
use serde_json::Value;

use crate::cluster::{ClusterConnection, decode};
use crate::command::pod_choice::has_started;
use crate::command::task_paths::{self, TaskPaths};
use crate::command::work;
use crate::exit::CliResult;

/// The Job that an argument names, and the indexes if it names some.
#[derive(Debug)]
pub(super) struct JobRuns {
    pub(super) job: WorkRef,
    pub(super) indexes: Option<IndexSet>,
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
        let uid = decode::<Job>(&object)?.uid().unwrap_or_default();
        Ok(Some(Self { job, indexes, uid }))
    }

    /// Returns the runs that have started, by index and then by age.
    pub(super) async fn started(&self, cluster: &ClusterConnection) -> CliResult<Vec<Task>> {
        let mut tasks = work::list_tasks(cluster, &format!("{JOB_UID_LABEL}={}", self.uid)).await?;
        tasks.retain(|task| {
            task.status
                .iter()
                .flat_map(|status| &status.containers)
                .any(has_started)
        });
        if let Some(indexes) = &self.indexes {
            tasks.retain(|task| work::index_of(task).is_some_and(|index| indexes.contains(index)));
        }
        tasks.sort_by_key(|task| (work::index_of(task), task.queued_us()));
        Ok(tasks)
    }
}
