//! `POST …/agents/NAME/mesosaccess`: an agent has a client of its Mesos API authenticated and
//! authorised. The Mesos master has the rules, and is not part of this crate.

use std::sync::Weak;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use http::HeaderMap;
use stoa_manifests::wire::{MESOS_AUTHORIZATION_HEADER, MesosAccessRequest, MesosAccessResponse};
use stoa_objects::status::StatusError;
use stoa_registry::authorize::agent_name;

use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;

/// Handles an agent's request.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    headers: HeaderMap,
    body: Result<JsonBody<MesosAccessRequest>, StatusError>,
) -> Result<Response, StatusError> {
    // The response shows whether a password is valid, so no role can grant anyone else access to it.
    if agent_name(&info.user) != Some(agent.as_str()) {
        let text = format!("only agent \"{agent}\" may have its clients reviewed");
        return Err(StatusError::forbidden_text(text));
    }
    let authorization = headers.get(MESOS_AUTHORIZATION_HEADER);
    let authorization = authorization.and_then(|value| value.to_str().ok().map(str::to_owned));
    let JsonBody(body) = body?;
    let decision = match context.mesos_access.get().and_then(Weak::upgrade) {
        Some(review) => review(agent, authorization, body)
            .await
            .map_err(StatusError::unavailable)?,
        None => MesosAccessResponse::Disabled,
    };
    let text = serde_json::to_vec(&decision).map_err(StatusError::internal)?;
    Ok(response::bytes(200, response::JSON, Body::from(text)))
}
