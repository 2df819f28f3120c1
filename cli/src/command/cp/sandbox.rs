//! Reads from the sandbox of a task that has ended, or of an index. Its agent writes the archive.

use std::io;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::Pod;
use stoa_manifests::kinds::{RemovedFilesKind, Task};
use tokio::sync::mpsc;

use crate::cluster::{ClusterConnection, with_query};
use crate::command::history;
use crate::command::history::last_run::{self, LastRow};
use crate::command::task_paths::{self, TaskPaths};
use crate::exit::{CliError, CliResult};

/// Where a Task and a Mesos task with an image see their sandbox.
const MOUNT_POINTS: [&str; 2] = ["/mnt/stoa/sandbox", "/mnt/mesos/sandbox"];

const ONLY_SANDBOX: &str = "only the sandbox of an ended task is left: give a path relative to \
    $STOA_SANDBOX, or TASK:. for all of it";

type ArchiveBody = BoxStream<'static, io::Result<Bytes>>;

/// Requests the archive of a path in the task. Returns `None` unless the task has ended.
pub(super) async fn open_archive(
    cluster: &ClusterConnection,
    name: &str,
    path: &str,
) -> CliResult<Option<ArchiveBody>> {
    let paths = TaskPaths::new(cluster, name)?;
    let task = task_paths::read::<Task>(cluster, &paths.task).await?;
    let has_ended = match &task {
        Some(task) => task.status.iter().any(|it| it.state.is_terminal()),
        // A Role may allow only Pods.
        None => has_pod_ended(cluster, &paths.pod).await?,
    };
    if !has_ended {
        if task.is_none()
            && let Some(row) = last_run::of_displaced_task(cluster, name).await?
        {
            return open_row_archive(cluster, &row, path).await.map(Some);
        }
        return Ok(None);
    }
    let outside = || CliError::new(format!("task {name} has ended, so {path} cannot be read"));
    let inner = in_sandbox(path).ok_or_else(|| outside().hint(ONLY_SANDBOX))?;
    let page = with_query("/files/archive", &[("path", inner.trim_end_matches('/'))]);
    let paths = paths.with(&page);
    // The missing Pod would hide why the request for a plain Task was forbidden.
    let opened = if task.is_some_and(|it| it.spec.pod.is_none()) {
        cluster.stream(&paths.task).await
    } else {
        paths.send(|path| cluster.stream(path)).await
    };
    opened.map(Some).map_err(|error| {
        if error.is_not_found() {
            cluster.to_cli_error(error).hint(ONLY_SANDBOX)
        } else {
            cluster.to_cli_error(error)
        }
    })
}

/// Requests the archive of a path in the sandbox of an index's run, or of a displaced task.
pub(super) async fn open_row_archive(
    cluster: &ClusterConnection,
    row: &LastRow,
    path: &str,
) -> CliResult<ArchiveBody> {
    let mut route = with_query("archive", &[("path", in_row_sandbox(path)?)]);
    if row.origin.source.is_pilot
        && let Some(index) = row.run.index
    {
        route = format!("{route}&index={index}&run={}", row.run.run);
    }

    let response = Box::pin(history::open(cluster, &row.origin, &route)).await;
    let response = response.map_err(|error| cluster.to_cli_error(error))?;
    let body = response.into_body().into_data_stream();
    Ok(body.map(|chunk| chunk.map_err(io::Error::other)).boxed())
}

/// Returns the parameter `path` for the archive of a history.
pub(super) fn in_row_sandbox(path: &str) -> CliResult<&str> {
    let outside = || CliError::new(format!("{path} is outside the run's sandbox"));
    let hint = "give a path relative to $STOA_SANDBOX, or . for all of it";
    let inner = in_sandbox(path).ok_or_else(|| outside().hint(hint))?;
    Ok(inner.trim_end_matches('/'))
}

/// Fails if the agent has removed files that the copy of `path` should have. The status is written after
/// a removal, so call it after the transfer.
pub(super) async fn check_complete(
    cluster: &ClusterConnection,
    name: &str,
    path: &str,
) -> CliResult {
    let paths = TaskPaths::new(cluster, name)?;
    let inner = in_sandbox(path).unwrap_or(path).trim_start_matches("./");
    let is_all = matches!(inner, "" | ".");
    let is_log = !inner.contains('/')
        && inner
            .split('.')
            .any(|part| matches!(part, "stdout" | "stderr"));
    for (kind, is_copied) in [
        (RemovedFilesKind::Sandbox, !is_log),
        (RemovedFilesKind::Logs, is_log || is_all),
    ] {
        if is_copied && let Some(why) = task_paths::removal(cluster, &paths, None, kind).await? {
            return Err(CliError::new(format!("files of task/{name} are missing")).with_cause(why));
        }
    }
    Ok(())
}

async fn has_pod_ended(cluster: &ClusterConnection, path: &str) -> CliResult<bool> {
    let pod = task_paths::read::<Pod>(cluster, path).await?;
    let phase = pod.and_then(|pod| pod.status?.phase);
    Ok(matches!(phase.as_deref(), Some("Succeeded" | "Failed")))
}

/// Returns the path relative to the sandbox, unless it is an absolute one that is not below it.
fn in_sandbox(path: &str) -> Option<&str> {
    if !path.starts_with('/') {
        return Some(path);
    }
    let rest = MOUNT_POINTS.iter().find_map(|it| path.strip_prefix(*it))?;
    let inner = rest.strip_prefix('/')?.trim_start_matches('/');
    (!inner.is_empty()).then_some(inner)
}

/// Passes the archive to the thread that unpacks it.
pub(super) async fn receive(mut body: ArchiveBody, chunks: mpsc::Sender<Bytes>) -> CliResult {
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|e| CliError::new("the copy was interrupted").with_cause(e))?;
        // That thread reports its own error.
        if chunks.send(chunk).await.is_err() {
            break;
        }
    }
    Ok(())
}
