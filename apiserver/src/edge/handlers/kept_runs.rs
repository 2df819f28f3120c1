//! `POST agents/NAME/keptruns`: tells an agent for which deleted tasks it must keep the logs and files.

use axum::extract::State;
use axum::response::Response;
use stoa_manifests::wire::KeptRunsRequest;
use stoa_objects::status::StatusError;
use tokio::task::spawn_blocking;

use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;
use crate::run_sources;

/// Answers an agent's question.
///
/// # Errors
/// 409 if the question is for another cluster, 413 for too many items.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    body: Result<JsonBody<KeptRunsRequest>, StatusError>,
) -> Result<Response, StatusError> {
    info.omit_audited_bodies();
    let JsonBody(question) = body?;
    let cluster = context.store().cluster_id().to_string();
    if question.cluster != cluster {
        return Err(StatusError::conflict_text(format!(
            "this server belongs to cluster {cluster}, but the request is for cluster {:?}",
            question.cluster
        )));
    }
    let items_max = KeptRunsRequest::ITEMS_MAX;
    if question.tasks.len().max(question.heads.len()) > items_max {
        let text = format!("a request may have at most {items_max} tasks, and as many heads");
        return Err(StatusError::too_large(text));
    }

    // A lagging follower would miss rows that exist, and the agent would delete their logs.
    context.store().barrier().await?;
    let view = context.store().view();
    let answer = spawn_blocking(move || run_sources::kept_runs(&view, &question)).await;
    response::object(200, &answer.map_err(StatusError::internal)?)
}
