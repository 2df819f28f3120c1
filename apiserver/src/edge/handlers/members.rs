//! `members` and `splits`: the servers of the cluster.

use axum::extract::{Path, State};
use axum::response::Response;
use serde_json::json;
use stoa_objects::status::StatusError;

use crate::edge::extract::{ApiState, JsonBody};
use crate::edge::transport::response;
use crate::members;

pub(crate) async fn list(State(context): ApiState) -> Result<Response, StatusError> {
    let store = context.store();
    let all = store.members().await?;
    let list = members::list(&all, &store.status().name, &store.undecided_splits());
    Ok(response::value(200, &list))
}

pub(crate) async fn promote(
    State(context): ApiState,
    Path(name): Path<String>,
) -> Result<Response, StatusError> {
    let store = context.store();
    let id = members::find(&store.members().await?, &name)?.id;
    store.promote(id).await?;
    Ok(changed(&name))
}

pub(crate) async fn transfer(
    State(context): ApiState,
    Path(name): Path<String>,
) -> Result<Response, StatusError> {
    let store = context.store();
    let id = members::find(&store.members().await?, &name)?.id;
    store.transfer(id).await?;
    Ok(changed(&name))
}

pub(crate) async fn remove(
    State(context): ApiState,
    Path(name): Path<String>,
) -> Result<Response, StatusError> {
    let store = context.store();
    let id = members::find(&store.members().await?, &name)?.id;
    store.remove(id).await?;
    Ok(changed(&name))
}

pub(crate) async fn resolve_splits(
    State(context): ApiState,
    JsonBody(decision): JsonBody<members::SplitDecision>,
) -> Result<Response, StatusError> {
    let resolved = context.store().resolve_splits(decision.keep);
    resolved.map_err(|refusal| StatusError::conflict_text(refusal.to_string()))?;
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    Ok(response::value(200, &status))
}

fn changed(name: &str) -> Response {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"group": "stoa.dev", "kind": "members", "name": name},
    });
    response::value(200, &status)
}
