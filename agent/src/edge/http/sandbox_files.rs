//! `/v1/tasks/UID/ATTEMPT/files/PAGE`: Mesos's `/files` endpoints for one run, with its sandbox at
//! the path `/`, and the page `archive`.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use futures::StreamExt;
use runtime::RunId;

use super::{LogApiState, sandbox_archive};
use crate::edge::executor::files;
use crate::edge::executor::scope::SandboxScope;

/// Handles the request. Its response counts as a log stream until it is sent.
pub(super) async fn handle(
    State(state): State<LogApiState>,
    Path((uid, attempt, page)): Path<(String, u32, String)>,
    uri: Uri,
) -> Result<Response, (StatusCode, String)> {
    let invalid = || (StatusCode::BAD_REQUEST, "invalid task uid".to_owned());
    let id = RunId::new(&uid, attempt).ok_or_else(invalid)?;
    let is_archive = page == "archive";
    let permit = state.acquire(if is_archive {
        sandbox_archive::STREAMS
    } else {
        1
    })?;
    let sandbox = state.data_dir.sandbox(&id);
    if !sandbox.exists() {
        let message = "the agent has no sandbox of this run; it may have been collected";
        return Err((StatusCode::NOT_FOUND, message.to_owned()));
    }
    let scope = SandboxScope::Listed([("/".into(), sandbox)].into());
    let response = if is_archive {
        sandbox_archive::handle(scope, uri.query()).await
    } else {
        files::handle(scope, &page, uri.query())
            .await
            .map(Body::new)
    };
    Ok(response.map(|body| {
        let chunks = body.into_data_stream().inspect(move |_| {
            let _held = &permit;
        });
        Body::from_stream(chunks)
    }))
}
