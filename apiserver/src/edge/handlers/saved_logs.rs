//! `POST agents/NAME/logtails`, and the response to a log request once that agent is gone.

use axum::extract::Request;
use axum::response::Response;
use manifests::wire::{ContainerLogTail, LogTail};
use objects::params::Params;
use objects::status::StatusError;
use objects::{metadata, object};
use registry::staged_txn::StagedTxn;
use registry::task_fields::is_pod_task;
use registry::write::WriteContext;
use serde_json::Value;

use super::{agent_proxy, stoa_routes};
use crate::edge::audit::AuditRecord;
use crate::edge::context::ApiContext;
use crate::edge::transport::response;
use crate::engine::write::WriteRequest;
use crate::{ambient, log_tails};

/// Stores the tails that an agent sends.
pub(super) async fn save(
    context: &ApiContext,
    agent: &str,
    request: Request,
) -> Result<Response, StatusError> {
    if let Some(record) = request.extensions().get::<AuditRecord>() {
        record.omit_bodies();
    }
    let tails: Vec<LogTail> = stoa_routes::read_json(context, request).await?;
    // A lagging follower would miss tasks that exist.
    context.store().barrier().await?;
    let own = WriteRequest::internal(ambient::now(), ambient::seed());
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        log_tails::save(staged, agent, &tails).map(|()| Vec::new())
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
    let key = log_tails::key(
        metadata::text(task, "namespace"),
        metadata::text(task, "name"),
    );
    let tail: LogTail = object::decode_as(&context.store().view().get(&key)?.value)?;
    if tail.uid != metadata::text(task, "uid")
        || u64::from(tail.attempt) != agent_proxy::attempt(task, params).ok()?
        || params.flag("previous") && is_pod_task(task)
    {
        return None;
    }
    let name = params.other("container").unwrap_or_default();
    let mut all = tail.containers.into_iter();
    all.find(|one| name.is_empty() || one.name == name)
}
