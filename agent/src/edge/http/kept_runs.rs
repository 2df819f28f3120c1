//! The layer around the log and file endpoints that serves runs whose task may be gone.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use stoa_manifests::kinds::RemovedFilesKind;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space::removable_logs;
use stoa_runtime::edge::files::journal::journal_path;

use super::check_namespace;
use crate::edge::executor::files::query_value;

/// Keeps the run in its place until the response is sent. Fails the request if a full disk has taken
/// what it asks for, and no Task's status says so.
pub(super) async fn guard(
    State(data_dir): State<Arc<AgentDataDir>>,
    request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let Some((id, page)) = parse(uri.path()) else {
        return next.run(request).await;
    };
    let pin = data_dir.readers.pin(id);
    let response = next.run(request).await;
    // A file that is not found may be one that was removed.
    if !response.status().is_success() && response.status() != StatusCode::NOT_FOUND {
        return response;
    }
    if let Some(message) = removal(&data_dir, &pin, page, uri.query()) {
        return (StatusCode::NOT_FOUND, message).into_response();
    }
    response.map(|body| {
        Body::from_stream(body.into_data_stream().inspect(move |_| {
            let _held = &pin;
        }))
    })
}

/// Returns the run and the page of `/v1/tasks/UID/ATTEMPT/PAGE`.
fn parse(path: &str) -> Option<(RunId, &str)> {
    let (uid, rest) = path.strip_prefix("/v1/tasks/")?.split_once('/')?;
    let (attempt, page) = rest.split_once('/')?;
    Some((RunId::new(uid, attempt.parse().ok()?)?, page))
}

/// Returns the message of a removal that has taken what a request for a row asks for. The endpoints know
/// themselves what an index of a pilot has lost.
fn removal(data_dir: &AgentDataDir, id: &RunId, page: &str, query: Option<&str>) -> Option<String> {
    // Only the request for a row names a namespace. Another namespace must learn nothing about the run.
    let namespace = query_value(query, "namespace")?;
    let dir = data_dir.run(id);
    if journal_path(&dir).exists() || check_namespace(&dir, Some(&namespace)).is_err() {
        return None;
    }

    let path = query_value(query, "path").unwrap_or_default();
    let is_wanted = |kind: RemovedFilesKind| {
        if page != "log" {
            return is_in_archive(kind, &path);
        }
        // If only rotated files are gone, the log shows that gap.
        kind == RemovedFilesKind::Logs
            && removable_logs(&data_dir.sandbox(id), true).next().is_none()
    };
    let mut removals = dir.removals().ok()?.into_iter();
    Some(removals.find(|removal| is_wanted(removal.kind))?.message)
}

/// Whether the archive of this path in a sandbox has files of this kind.
fn is_in_archive(kind: RemovedFilesKind, path: &str) -> bool {
    let Some(name) = path.split('/').find(|part| !matches!(*part, "" | ".")) else {
        return true;
    };
    let is_log = name
        .split('.')
        .any(|part| matches!(part, "stdout" | "stderr"));
    is_log == (kind == RemovedFilesKind::Logs)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use http_body_util::BodyExt;
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use stoa_manifests::kinds::RemovedFiles;
    use stoa_runtime::RunSpec;
    use stoa_runtime::edge::files::disk_space::remove_run_files;
    use tower::ServiceExt;

    use super::*;
    use crate::edge::http::router;

    #[tokio::test]
    async fn a_request_for_what_was_removed_fails_with_the_reason() {
        use RemovedFilesKind::{Logs, Sandbox};
        for (kind, page, is_explained) in [
            (Logs, "log?namespace=team", true),
            (Logs, "log?namespace=other", false),
            (Logs, "log", false),
            (Logs, "files/archive?namespace=team&path=/", true),
            (Logs, "files/archive?namespace=team&path=/result", false),
            (Sandbox, "log?namespace=team", false),
            (Sandbox, "files/archive?namespace=team&path=/", true),
            (Sandbox, "files/archive?namespace=team&path=/result", true),
            (Sandbox, "files/archive?namespace=team&path=/stdout", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
            let id = RunId::new("u", 0).unwrap();
            let spec = RunSpec {
                namespace: "team".to_owned(),
                ..RunSpec::default()
            };
            data_dir.run(&id).create(&spec).unwrap();
            fs::create_dir(data_dir.sandbox(&id)).unwrap();
            for name in ["stdout", "result"] {
                fs::write(data_dir.sandbox(&id).join(name), "text").unwrap();
            }
            let removal = RemovedFiles {
                kind,
                at: Time(Timestamp::UNIX_EPOCH),
                message: "no space".to_owned(),
            };
            remove_run_files(&data_dir, &id, removal, true).unwrap();

            let request = Request::get(format!("/v1/tasks/u/0/{page}")).body(Body::empty());
            let response = router(data_dir).oneshot(request.unwrap()).await.unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body == "no space", is_explained, "{kind:?} {page}");
        }
    }
}
