//! `POST agents/NAME/logtails`, and the response to a log request once that agent is gone.

use axum::extract::{Path, State};
use axum::response::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use serde_json::Value;
use stoa_client::pipe::FRAMED_MEDIA_TYPE;
use stoa_manifests::kinds::run_table::RunSource;
use stoa_manifests::wire::{ContainerLogTail, LogTail};
use stoa_objects::metadata;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::task_fields::is_pod_task;
use stoa_registry::write::WriteContext;

use super::agent_proxy;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;
use crate::engine::write::WriteRequest;
use crate::{ambient, log_tails};

/// Stores the tails that an agent sends.
pub(crate) async fn save(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    body: Result<JsonBody<Vec<LogTail>>, StatusError>,
) -> Result<Response, StatusError> {
    info.omit_audited_bodies();
    let JsonBody(tails) = body?;
    // A lagging follower would miss tasks that exist.
    context.store().barrier().await?;
    let own = WriteRequest::internal(ambient::now(), ambient::seed());
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        log_tails::save(staged, &agent, &tails).map(|()| Vec::new())
    };
    context.engine.write(&own, &plan).await?;
    Ok(response::text(204, ""))
}

/// Returns the saved lines of the run and the container that the parameters select.
pub(super) fn find(
    context: &ApiContext,
    task: &Value,
    params: &Params,
) -> Option<ContainerLogTail> {
    let [namespace, name, uid] = ["namespace", "name", "uid"].map(|it| metadata::text(task, it));
    let tail = log_tails::get(
        &context.store().view(),
        context.engine.vault(),
        namespace,
        name,
        uid,
    )?;
    // No entry of a pilot's tail is the pilot's log.
    if task["spec"]["pilot"].is_object()
        || u64::from(tail.attempt) != agent_proxy::attempt(task, params).ok()?
        || params.flag("previous") && is_pod_task(task)
    {
        return None;
    }
    select_container(tail, params)
}

/// Responds to a request for a row's log with what is saved of it, or else with its agent's `failure`.
pub(super) fn respond_for_row(
    context: &ApiContext,
    info: &RequestInfo,
    source: &RunSource,
    failure: StatusError,
) -> Result<Response, StatusError> {
    let params = &info.params;
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    let tail = log_tails::get(
        &context.store().view(),
        context.engine.vault(),
        namespace,
        &source.task,
        &source.uid,
    );
    let is_previous = source.is_pod && params.flag("previous");
    let Some(tail) = tail.filter(|tail| tail.attempt == source.attempt && !is_previous) else {
        return Err(failure);
    };
    if source.is_pilot {
        let body = log_tails::render_indexes(&tail, params, ambient::now())?;
        return Ok(response::text(200, body));
    }

    let tail = select_container(tail, params).ok_or(failure)?;
    let text = log_tails::render(&tail.lines.0, params, ambient::now())?;
    if !params.flag("framed") {
        return Ok(response::text(200, text));
    }
    let mut response = response::text(200, log_tails::framed(text, &tail));
    let framed = HeaderValue::from_static(FRAMED_MEDIA_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, framed);
    Ok(response)
}

fn select_container(tail: LogTail, params: &Params) -> Option<ContainerLogTail> {
    let name = params.other("container").unwrap_or_default();
    let mut all = tail.containers.into_iter();
    all.find(|one| name.is_empty() || one.name == name)
}
