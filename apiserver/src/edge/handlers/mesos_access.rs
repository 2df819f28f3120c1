//! `POST …/agents/NAME/mesosaccess`: an agent has a client of its Mesos API authenticated and
//! authorised. The Mesos master has the rules, and is not part of this crate.

use std::sync::Weak;

use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use stoa_manifests::wire::{MESOS_AUTHORIZATION_HEADER, MesosAccessRequest, MesosAccessResponse};
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::authorize::agent_name;

use super::stoa_routes;
use crate::edge::context::ApiContext;
use crate::edge::transport::response;

/// Decides on a client, given the agent's name and the client's `Authorization` header. Fails if the
/// credentials cannot be verified right now.
pub type MesosAccessFn = dyn Fn(
        String,
        Option<String>,
        MesosAccessRequest,
    ) -> BoxFuture<'static, Result<MesosAccessResponse, String>>
    + Send
    + Sync;

/// Handles an agent's request.
pub(crate) async fn handle(
    context: &ApiContext,
    agent: &str,
    user: &User,
    request: Request,
) -> Result<Response, StatusError> {
    // The response shows whether a password is valid, so no role can grant anyone else access to it.
    if agent_name(user) != Some(agent) {
        let text = format!("only agent \"{agent}\" may have its clients reviewed");
        return Err(StatusError::forbidden_text(text));
    }
    let authorization = request.headers().get(MESOS_AUTHORIZATION_HEADER);
    let authorization = authorization.and_then(|value| value.to_str().ok().map(str::to_owned));
    let body = stoa_routes::read_json(context, request).await?;
    let decision = match context.mesos_access.get().and_then(Weak::upgrade) {
        Some(review) => review(agent.to_owned(), authorization, body)
            .await
            .map_err(StatusError::unavailable)?,
        None => MesosAccessResponse::Disabled,
    };
    let text = serde_json::to_vec(&decision).map_err(StatusError::internal)?;
    Ok(response::bytes(
        200,
        response::JSON,
        axum::body::Body::from(text),
    ))
}
