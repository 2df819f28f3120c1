//! Finds by name the rows of a Task, Pod or Job that has given way to new work.

use kube::ResourceExt;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::workload::JOB_NAME_LABEL;

use super::{RowFilter, RunSet};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::command::task_paths::TaskPaths;
use crate::command::task_stream::parse_task_name;
use crate::command::work;
use crate::exit::CliResult;

/// The longest value of a label.
const LABEL_BYTES_MAX: usize = 63;

/// What is left of displaced work.
#[derive(Debug)]
pub(in crate::command) struct DisplacedWork {
    /// A Task, which may have been a Pod's, or a Job.
    pub(in crate::command) work: WorkRef,
    /// At least one. For a Task, they include those of earlier Tasks with its name.
    pub(in crate::command) runs: RunSet,
}

/// Looks for `NAME`, `KIND/NAME` or `NAME_7`. An object that exists comes first, and then the one that
/// has ended last.
pub(in crate::command) async fn find(
    cluster: &ClusterConnection,
    text: &str,
) -> CliResult<Option<DisplacedWork>> {
    let Ok((name, indexes)) = work::split_indexes(text) else {
        return Ok(None);
    };
    let parse = |name: &str, kind| {
        let work = WorkRef::parse(name, kind).ok();
        work.filter(|work| work.kind == kind)
    };
    let job = parse(name, WorkKind::Job);
    let mut task = None;
    if indexes.is_none()
        && let Ok(name) = parse_task_name(name)
    {
        task = parse(name, WorkKind::Task);
    }

    let mut paths = Vec::new();
    if let Some(task) = &task {
        let both = TaskPaths::new(cluster, &task.name)?;
        paths.extend([both.task, both.pod]);
    }
    paths.extend(job.iter().map(|job| work::object_path(cluster, job)));
    for path in paths {
        let response = cluster.send(CliRequest::get(path)).await;
        // The caller's own request reports any other error.
        if !response.is_err_and(|error| error.is_not_found()) {
            return Ok(None);
        }
    }

    let mut found = Vec::new();
    if let Some(work) = task {
        for runs in Box::pin(task_runs(cluster, &work.name)).await? {
            let work = work.clone();
            found.push(DisplacedWork { work, runs });
        }
    }
    if let Some(work) = job
        && let Some(head) = job_head(cluster, &work.name).await?
    {
        let filter = RowFilter::of(indexes.as_ref());
        let runs = super::read_runs(cluster, &head, &[], filter).await?;
        found.push(DisplacedWork { work, runs });
    }
    found.retain(|one| !one.runs.runs().is_empty());
    let last_end = |one: &DisplacedWork| one.runs.runs().iter().map(|run| run.finished_ms).max();
    Ok(found.into_iter().max_by_key(last_end))
}

/// Returns the name of the displaced Job that a head belongs to. The head of a deleted Job keeps its
/// owner until it is collected.
pub(in crate::command) fn job_name(head: &RunHistory) -> Option<&str> {
    if !head.owner_references().is_empty() {
        return None;
    }
    head.labels().get(JOB_NAME_LABEL).map(String::as_str)
}

async fn job_head(cluster: &ClusterConnection, name: &str) -> CliResult<Option<RunHistory>> {
    let mut heads = heads_of_jobs(cluster, vec![name]).await?;
    heads.retain(|head| job_name(head).is_some());
    Ok(heads.into_iter().max_by_key(RunHistory::creation_timestamp))
}

/// Returns the rows of a task in each history that can have some.
async fn task_runs(cluster: &ClusterConnection, name: &str) -> CliResult<Vec<RunSet>> {
    let mut heads = heads_of_jobs(cluster, possible_jobs(name)).await?;
    // An array has no Pods, and may have a thousand chunks.
    heads.retain(|head| head.spec.progress.is_none());
    heads.push(super::head_if_allowed(cluster, RunHistory::TASKS_HEAD).await?);

    let mut all = Vec::new();
    for head in &heads {
        let mut runs = super::read_runs(cluster, head, &[], RowFilter::default()).await?;
        runs.retain_task(name);
        all.push(runs);
    }
    Ok(all)
}

async fn heads_of_jobs(
    cluster: &ClusterConnection,
    mut names: Vec<&str>,
) -> CliResult<Vec<RunHistory>> {
    names.retain(|name| {
        name.len() <= LABEL_BYTES_MAX && name.ends_with(|c: char| c.is_ascii_alphanumeric())
    });
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let selector = format!("{JOB_NAME_LABEL} in ({})", names.join(","));
    super::list_heads(cluster, &selector).await
}

/// A Job's Pod is called `JOB-SUFFIX` or `JOB-INDEX-SUFFIX`.
fn possible_jobs(pod: &str) -> Vec<&str> {
    let ends = pod.rmatch_indices('-').take(2);
    ends.map(|(end, _)| &pod[..end]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_pod_begins_with_that_of_its_job() {
        assert_eq!(possible_jobs("a-b-7-x7k2p"), ["a-b-7", "a-b"]);
        assert!(possible_jobs("train").is_empty());
    }
}
