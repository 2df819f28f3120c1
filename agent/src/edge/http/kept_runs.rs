//! The layer around the log and file endpoints that serves runs whose task may be gone.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use manifests::kinds::RemovedFilesKind;
use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::disk_space::removable_logs;
use runtime::edge::files::journal::journal_path;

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
    // A refusal must not tell anything about the run.
    if !response.status().is_success() {
        return response;
    }
    if let Some(message) = removal(&data_dir, &pin, page) {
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

/// Returns the message of the removal that has taken what the request asks of a kept run. The endpoints
/// know themselves what an index of a pilot has lost.
fn removal(data_dir: &AgentDataDir, id: &RunId, page: &str) -> Option<String> {
    let dir = data_dir.run(id);
    if !dir.path().starts_with(data_dir.kept()) || journal_path(&dir).exists() {
        return None;
    }

    let kind = if page != "log" {
        RemovedFilesKind::Sandbox
    } else if removable_logs(&data_dir.sandbox(id), true).next().is_none() {
        RemovedFilesKind::Logs
    } else {
        // At most rotated files are gone, and the log shows that gap.
        return None;
    };
    let mut removals = dir.removals().ok()?.into_iter();
    Some(removals.find(|removal| removal.kind == kind)?.message)
}
