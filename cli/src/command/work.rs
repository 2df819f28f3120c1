//! Finds the Task, TaskGroup or Job that an argument names, and its tasks.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::dependency::{self, WorkKind, WorkRef};
use stoa_manifests::kinds::Task;
use stoa_manifests::workload::{COMPLETION_INDEX_KEY, IndexSet};

use crate::cluster::{ClusterConnection, decode, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::selection::SelectionArgs;

/// What an argument names.
#[derive(Debug)]
pub(super) struct NamedWork {
    pub(super) work: WorkRef,
    /// Indexes that the work has, unless the argument names all of it.
    pub(super) indexes: Option<IndexSet>,
    pub(super) object: Value,
}

/// Reads what `NAME`, `NAME_7` or `NAME_1,5-9` names, each also after `KIND/`.
pub(super) async fn resolve(cluster: &ClusterConnection, text: &str) -> CliResult<NamedWork> {
    let (name, indexes) = split_indexes(text)?;
    let mut found = None;
    // Only a Job has indexes, so a task of the same name does not make them ambiguous.
    if indexes.is_some()
        && let Ok(job) = WorkRef::parse(name, WorkKind::Job)
    {
        let object = cluster.find(&object_path(cluster, &job)).await?;
        found = object.map(|object| (job, object));
    }
    let (work, object) = match found {
        Some(found) => found,
        None => find(cluster, name).await?,
    };
    if let Some(indexes) = &indexes {
        require_indexes(&work, &object, indexes)?;
    }
    Ok(NamedWork {
        work,
        indexes,
        object,
    })
}

/// Returns a connection and its kinds if the arguments are names without a kind. Whatever kubectl accepts
/// has kubectl's meaning, so a word that is also a kind is the kind.
pub(super) async fn connect_for_bare_names(
    selection: SelectionArgs<'_>,
    connect: &ConnectionFlags,
) -> CliResult<Option<(ClusterConnection, Kinds)>> {
    let has_files = selection.manifests.is_some_and(|all| !all.files.is_empty());
    let Some((first, others)) = selection.words.split_first() else {
        return Ok(None);
    };
    let (name, _) = first.split_once('_').unwrap_or((first, ""));
    if name.contains(['/', ',']) || has_files || selection.all || selection.labels.is_some() {
        return Ok(None);
    }
    // This also leaves empty words to the check that needs no request.
    if Kinds::built_in().resolve_all(first).is_ok() || others.iter().any(String::is_empty) {
        return Ok(None);
    }

    let cluster = connect.cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    if kinds.resolve_all(first).is_ok() {
        return Ok(None);
    }
    if let Some(kind) = others.iter().find(|word| kinds.resolve_all(word).is_ok()) {
        let error = CliError::usage(format!(
            "{kind:?} is a kind, but {first:?} before it is none"
        ));
        return Err(error.hint("write KIND NAME..., or KIND/NAME for each object"));
    }
    Ok(Some((cluster, kinds)))
}

/// Splits names that have commas between them. Numbers after `NAME_7` continue its indexes.
pub(super) fn split_names(list: &str) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for part in list.split(',') {
        let is_range = part.bytes().all(|byte| b"0123456789-]".contains(&byte));
        match names.last_mut() {
            Some(last) if is_range && last.contains('_') && !last.ends_with(']') => {
                last.push(',');
                last.push_str(part);
            }
            Some(_) | None => names.push(part.to_owned()),
        }
    }
    names
}

/// Returns the path of the kind's objects in the connection's namespace.
pub(super) fn collection_path(cluster: &ClusterConnection, kind: WorkKind) -> String {
    let (group, plural) = kind.resource();
    let namespace = path_segment(&cluster.namespace);
    format!("/apis/{group}/v1/namespaces/{namespace}/{plural}")
}

pub(super) fn object_path(cluster: &ClusterConnection, work: &WorkRef) -> String {
    format!("{}/{}", collection_path(cluster, work.kind), work.name)
}

/// Reads `KIND/NAME`, or the only Task, TaskGroup or Job that is called `NAME`.
pub(super) async fn find(cluster: &ClusterConnection, text: &str) -> CliResult<(WorkRef, Value)> {
    // `get -o name` prints the kind with its group.
    let short = text
        .replacen(".stoa.dev/", "/", 1)
        .replacen(".batch/", "/", 1);
    let mut found = Vec::new();
    for kind in [WorkKind::Task, WorkKind::TaskGroup, WorkKind::Job] {
        let work = WorkRef::parse(&short, kind);
        let work = work.map_err(|problem| CliError::usage(format!("{text:?}: {problem}")))?;
        if work.kind == kind
            && let Some(object) = cluster.find(&object_path(cluster, &work)).await?
        {
            found.push((work, object));
        }
    }
    if let [(one, _), (other, _), ..] = found.as_slice() {
        let hint = format!("write {one} or {other}");
        return Err(CliError::usage(format!("{text} is ambiguous")).hint(hint));
    }
    found.pop().ok_or_else(|| {
        let namespace = &cluster.namespace;
        CliError::new(format!(
            "namespace {namespace} has no task, group or Job {text:?}"
        ))
        .with_code(CliExitCode::NotFound)
        .hint("`stoa runs` lists what was submitted, including work of which only the history remains and which must be submitted again")
    })
}

/// Splits Slurm's notation for indexes of an array: `NAME_7`, `NAME_1,5-9` or `NAME_[1,5-9]`.
pub(super) fn split_indexes(text: &str) -> CliResult<(&str, Option<IndexSet>)> {
    dependency::indexes::split_indexes(text).ok_or_else(|| {
        let (name, _) = text.split_once('_').unwrap_or_default();
        let error = CliError::usage(format!("{text:?}: expected indexes after _"));
        error.hint(format!("write e.g. {name}_7 or {name}_1,5-9"))
    })
}

/// Fails unless the object is a Job that has all these indexes.
pub(super) fn require_indexes(work: &WorkRef, object: &Value, indexes: &IndexSet) -> CliResult {
    let not_indexed = || CliError::usage(format!("{work} is no array, so it has no indexes"));
    if work.kind != WorkKind::Job {
        return Err(not_indexed());
    }
    let job: Job = decode(object)?;
    let spec = job.spec.unwrap_or_default();
    if spec.completion_mode.as_deref() != Some("Indexed") {
        return Err(not_indexed());
    }
    let known = IndexSet::run_by(&job.metadata, spec.completions.unwrap_or(0));
    let unknown = indexes.without(&known);
    if unknown.is_empty() {
        return Ok(());
    }
    let error = CliError::new(format!("{work} has no index {unknown}"));
    Err(error
        .with_code(CliExitCode::NotFound)
        .hint(format!("its indexes are {known}")))
}

/// Returns the index that a task runs for its Job.
pub(super) fn index_of(task: &Task) -> Option<i32> {
    let index = task.labels().get(COMPLETION_INDEX_KEY)?.parse().ok()?;
    (0..i32::MAX).contains(&index).then_some(index)
}

/// Returns the indexes that a Job has recorded as succeeded.
pub(super) fn succeeded_indexes(job: &Job) -> IndexSet {
    let status = job.status.as_ref();
    let text = status.and_then(|status| status.completed_indexes.as_deref());
    IndexSet::parse(text, i32::MAX)
}

/// Returns the indexes that a Job has recorded as failed.
pub(super) fn failed_indexes(job: &Job) -> IndexSet {
    let status = job.status.as_ref();
    let text = status.and_then(|status| status.failed_indexes.as_deref());
    IndexSet::parse(text, i32::MAX)
}

/// Fails if the task is a pilot, for a command that applies to its array instead.
pub(super) fn refuse_pilot(task: &Task, command: &str) -> CliResult {
    let Some(pilot) = &task.spec.pilot else {
        return Ok(());
    };
    let job = &pilot.job;
    let error = CliError::new(format!("task/{} is a pilot of job/{job}", task.name_any()));
    Err(error.hint(format!("name its array: `stoa {command} job/{job}`")))
}

/// Lists tasks by label, without the commands of their containers.
pub(super) async fn list_tasks(
    cluster: &ClusterConnection,
    selector: &str,
) -> CliResult<Vec<Task>> {
    let tasks = collection_path(cluster, WorkKind::Task);
    let path = with_query(&tasks, &[("labelSelector", selector)]);
    let mut all = Vec::new();
    let keep = |mut task: Task| {
        // Each task of a Job has a copy of the command, which may be a long script.
        task.spec.containers.shrink_to_fit();
        for container in &mut task.spec.containers {
            container.command = None;
        }
        all.push(task);
    };
    let listed = stoa_why::for_each(cluster.client(), &path, keep).await;
    listed.map_err(|error| cluster.to_cli_error(error))?;
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_continue_the_indexes_before_them() {
        let names = split_names("a_1,5-9,b,7,job/c_[1,2],3");
        assert_eq!(names, ["a_1,5-9", "b", "7", "job/c_[1,2]", "3"]);
    }

    #[test]
    fn indexes_follow_the_name_as_in_slurm() {
        for (text, expected) in [
            ("a", None),
            ("a_7", Some("7")),
            ("a_[9,1-3]", Some("1-3,9")),
        ] {
            let (name, indexes) = split_indexes(text).unwrap();
            assert_eq!(name, "a");
            assert_eq!(indexes.map(|set| set.to_string()).as_deref(), expected);
        }
        // An unset variable in `NAME_$INDEX` must not select the whole array.
        for text in ["a_", "a_[]", "a_x", "a_5-1", "a_1,", "a_-1", "a_2147483647"] {
            assert!(split_indexes(text).is_err(), "{text}");
        }
    }
}
