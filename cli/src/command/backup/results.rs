//! Saves ended work as plain files: its objects, its logs and its sandboxes. No restore creates it
//! again, because it would run again.
//!
//! The runs of CronJobs, of other controllers and of Mesos frameworks are not saved: their owners
//! replace them all the time. The ended runs of an unfinished Job or group are saved, since they may be
//! the results of weeks.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use kube::ResourceExt;
use serde_json::json;
use stoa_apiserver::backup::export::{ExportedObject, RESULTS};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::{API_VERSION, GROUP, Task};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::JOB_NAME_LABEL;

use super::directory::{ArchiveChecksum, BackupDirectory, BackupIndex};
use super::download::{self, DownloadError};
use super::exclusions::Exclusions;
use crate::atomic_file::AtomicFile;
use crate::cluster::{ClusterConnection, path_segment, with_query};
use crate::command::history;
use crate::exit::CliResult;
use crate::header::ObjectIdentity;
use crate::output;

/// The file with the ended objects and the rows of their runs, as a JSON list.
const OBJECTS_FILE: &str = "objects.json";

/// Only a log that is requested by index says which index has written each part.
const ALL_INDEXES: &str = "0-2147483646";

/// Most sandboxes are small, so round trips and syncs take the time.
const DOWNLOADS_MAX: usize = 4;

/// One archive or log that an agent keeps.
struct ResultFile {
    /// The name of the work that it belongs to.
    work: String,
    file: String,
    request: String,
    /// For the files of an array: the request that leaves out the indexes that cannot be read.
    partial_request: Option<String>,
}

/// The rows of one Job, or of the displaced tasks.
struct WorkHistory {
    work: String,
    head: RunHistory,
    chunks: Vec<RunHistory>,
}

/// Adds the results to the index, and the reason for each that is missing.
pub(super) async fn save(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    index: &mut BackupIndex,
    mut ended: Vec<ExportedObject>,
    exclusions: &Exclusions<'_>,
) -> CliResult {
    let is_wanted = |work: &str| !exclusions.covers(&part(work));
    ended.retain(|work| {
        is_wanted(ObjectIdentity::of(&work.object).name) && !exclusions.covers_object(work)
    });
    let labels = BTreeSet::from_iter(ended.iter().map(ExportedObject::label));
    let unfinished = index.objects.iter().filter(|work| {
        matches!(work.resource(), ("batch", "jobs") | (GROUP, "taskgroups"))
            && is_wanted(ObjectIdentity::of(&work.object).name)
    });
    let mut with_unfinished = labels.clone();
    with_unfinished.extend(unfinished.map(ExportedObject::label));
    let mut objects = Vec::from_iter(ended.into_iter().map(|work| work.object));
    let mut files = Vec::new();

    let add_task = |task: Task| {
        let has_ended = task.status.iter().any(|it| it.state.is_terminal());
        let owners = if has_ended { &with_unfinished } else { &labels };
        if let Some(file) = task_file(cluster, &task, owners) {
            // The status of a Job or a group lacks the results of its tasks.
            if !labels.contains(&format!("tasks/{}", task.name_any())) {
                objects.push(json!(task));
            }
            files.push(file);
        }
    };
    let listed =
        stoa_why::for_each(cluster.client(), &collection(cluster, "tasks"), add_task).await;
    listed.map_err(|error| cluster.to_cli_error(error))?;
    for history in histories(cluster, &with_unfinished).await? {
        if is_wanted(&history.work) {
            files.extend(array_files(cluster, &history));
            for rows in history.chunks.iter().chain([&history.head]) {
                files.extend(source_files(cluster, &history.work, rows));
                objects.push(json!(rows));
            }
        }
    }
    if objects.is_empty() {
        return Ok(());
    }

    output::note("saving the results of ended work");
    let path = dir.result_file(OBJECTS_FILE)?;
    let mut file = AtomicFile::create(&path).await?;
    file.write(json!(objects).to_string().as_bytes()).await?;
    file.commit().await?;
    let checksum = ArchiveChecksum::of(&path)?;
    index.results.insert(OBJECTS_FILE.to_owned(), checksum);

    // The rows of one pilot can be in several chunks.
    let mut seen = BTreeSet::new();
    files.retain(|result| seen.insert(result.file.clone()));
    let downloads = stream::iter(files).map(|result| async move {
        let outcome = Box::pin(download(cluster, dir, &result)).await;
        (result, outcome)
    });
    let mut downloads = downloads.buffer_unordered(DOWNLOADS_MAX);
    while let Some((result, (checksum, cause))) = downloads.next().await {
        let missing = cause.map(|cause| (part(&result.work), cause));
        index.missing.extend(missing);
        index.results.extend(checksum.map(|it| (result.file, it)));
    }
    Ok(())
}

fn part(work: &str) -> String {
    format!("{RESULTS}/{work}")
}

fn collection(cluster: &ClusterConnection, plural: &str) -> String {
    let namespace = path_segment(&cluster.namespace);
    format!("/apis/{API_VERSION}/namespaces/{namespace}/{plural}")
}

/// Returns the checksum of what it has saved, and the reason if that is not all that exists.
async fn download(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    result: &ResultFile,
) -> (Option<ArchiveChecksum>, Option<String>) {
    let save = async |request: &String| {
        let path = dir.result_file(&result.file)?;
        download::save(cluster, vec![request.clone()], &path).await
    };
    let cause = |error: DownloadError| match error {
        // The run never started, or its files or its agent have been deleted.
        DownloadError::Refused(error) if matches!(error.code(), Some(400 | 404)) => None,
        DownloadError::Refused(_) | DownloadError::Failed(_) => Some(error.text(cluster)),
    };
    let first_cause = match Box::pin(save(&result.request)).await {
        Ok(checksum) => return (Some(checksum), None),
        Err(error) => cause(error),
    };
    let Some(request) = &result.partial_request else {
        return (None, first_cause);
    };
    match Box::pin(save(request)).await {
        Ok(checksum) => (Some(checksum), first_cause),
        Err(error) => (None, first_cause.or(cause(error))),
    }
}

/// Returns the sandbox of a task, if it belongs to the work with one of these labels.
fn task_file(
    cluster: &ClusterConnection,
    task: &Task,
    labels: &BTreeSet<String>,
) -> Option<ResultFile> {
    // The history of its array has a pilot's results.
    if task.spec.pilot.is_some() {
        return None;
    }
    let name = task.name_any();
    let own_kind = if task.spec.pod.is_some() {
        "pods"
    } else {
        "tasks"
    };
    let owners = [
        (own_kind, Some(&name)),
        ("jobs", task.labels().get(JOB_NAME_LABEL)),
        ("taskgroups", task.spec.group.as_ref()),
    ];
    let work = owners.into_iter().find_map(|(plural, work)| {
        work.filter(|work| labels.contains(&format!("{plural}/{work}")))
    })?;

    let tasks = collection(cluster, "tasks");
    Some(ResultFile {
        work: work.clone(),
        file: file_name(&name, &task.uid()?, "tar"),
        request: format!("{tasks}/{}/files/archive?path=.", path_segment(&name)),
        partial_request: None,
    })
}

/// Returns the rows of displaced work, and of the Jobs with one of these labels.
async fn histories(
    cluster: &ClusterConnection,
    labels: &BTreeSet<String>,
) -> CliResult<Vec<WorkHistory>> {
    let mut all = BTreeMap::new();
    let add = |history: RunHistory| _ = all.insert(history.name_any(), history);
    match stoa_why::for_each(cluster.client(), &collection(cluster, "runhistories"), add).await {
        Err(error) if !error.is_not_found() => return Err(cluster.to_cli_error(error)),
        Ok(()) | Err(_) => {}
    }

    let mut found = Vec::new();
    let is_head =
        |_: &String, it: &mut RunHistory| it.labels().contains_key(RunHistory::HEAD_LABEL);
    for (name, head) in Vec::from_iter(all.extract_if(.., is_head)) {
        let work = head.labels().get(JOB_NAME_LABEL).unwrap_or(&name).clone();
        if !head.owner_references().is_empty() && !labels.contains(&format!("jobs/{work}")) {
            continue;
        }
        let chunks = (0..head.spec.chunks.len()).filter_map(|n| all.remove(&head.chunk_name(n)));
        let chunks = Vec::from_iter(chunks);
        if !chunks.is_empty() || !head.spec.runs.is_empty() {
            found.push(WorkHistory { work, head, chunks });
        }
    }
    Ok(found)
}

/// Returns the archives of an array: that of each index's last success, and that of the indexes whose
/// last run has not succeeded.
fn array_files(cluster: &ClusterConnection, history: &WorkHistory) -> Vec<ResultFile> {
    let WorkHistory { work, head, chunks } = history;
    if head.spec.progress.is_none() {
        return Vec::new();
    }
    let path = history::object_path(cluster, &head.name_any());
    let archive = |extension: &str, query: &str| ResultFile {
        work: work.clone(),
        file: file_name(work, &head.uid().unwrap_or_default(), extension),
        request: format!("{path}/archive?{query}"),
        partial_request: Some(format!("{path}/archive?{query}&partial=true")),
    };

    let mut files = vec![archive("tar", "path=.")];
    let tables = chunks.iter().chain([head]);
    let mut results = tables.flat_map(|rows| &rows.spec.runs.results);
    if results.any(|result| result.state != TaskState::Finished) {
        files.push(archive("failed.tar", "path=.&failed=true"));
    }
    files
}

/// Returns the log of each pilot in a head or chunk, and the sandbox of each other task.
fn source_files(cluster: &ClusterConnection, work: &str, history: &RunHistory) -> Vec<ResultFile> {
    let path = history::object_path(cluster, &history.name_any());
    let archive = format!("{path}/archive?path=.");
    let mut files = Vec::new();
    for source in &history.spec.runs.sources {
        let (route, extension) = if source.is_pilot {
            (format!("{path}/log?indexes={ALL_INDEXES}"), "log")
        } else {
            (archive.clone(), "tar")
        };
        let attempt = source.attempt.to_string();
        let id = format!("{}.{attempt}", source.uid);
        files.push(ResultFile {
            work: work.to_owned(),
            file: file_name(&source.task, &id, extension),
            request: with_query(&route, &[("uid", &source.uid), ("attempt", &attempt)]),
            partial_request: None,
        });
    }
    files
}

/// A name may be as long as a file's.
fn file_name(name: &str, id: &str, extension: &str) -> String {
    format!("{name:.150}.{id}.{extension}")
}
