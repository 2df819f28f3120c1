//! `/v1/tasks/UID/ATTEMPT/files/PAGE`: Mesos's `/files` endpoints for one run, with its sandbox at
//! the path `/`, and the page `archive`. For a pilot, `index` and `run` select the files of one run.

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use futures::StreamExt;
use serde::Deserialize;
use stoa_runtime::RunId;
use stoa_runtime::pilot::IndexRunId;

use super::{LogApiState, check_namespace, index_files, sandbox_archive};
use crate::edge::executor::files;
use crate::edge::executor::scope::SandboxScope;

/// The parameters that select the files.
#[derive(Debug, Deserialize)]
pub(super) struct SandboxQuery {
    namespace: Option<String>,
    index: Option<i32>,
    run: Option<u32>,
}

impl SandboxQuery {
    fn index_run(&self) -> Result<Option<IndexRunId>, (StatusCode, String)> {
        match (self.index, self.run) {
            (None, None) => Ok(None),
            (Some(index), Some(run)) => Ok(Some(IndexRunId { index, run })),
            (Some(_), None) | (None, Some(_)) => {
                let message = "`index` and `run` must be given together";
                Err((StatusCode::BAD_REQUEST, message.to_owned()))
            }
        }
    }
}

/// Handles the request. Its response counts as a log stream until it is sent.
pub(super) async fn handle(
    State(state): State<LogApiState>,
    Path((uid, attempt, page)): Path<(String, u32, String)>,
    Query(query): Query<SandboxQuery>,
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
    let dir = state.data_dir.run(&id);
    check_namespace(&dir, query.namespace.as_deref())?;
    let mut sandbox = state.data_dir.sandbox(&id);
    if let Some(run) = query.index_run()? {
        match index_files::locate(dir.clone(), sandbox, run).await? {
            Some(files) => sandbox = files,
            None if is_archive => return sandbox_archive::empty(dir.path(), uri.query()),
            None => {
                let message = "this run has left no files";
                return Err((StatusCode::NOT_FOUND, message.to_owned()));
            }
        }
    }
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
