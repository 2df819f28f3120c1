//! `agents/NAME/line`, where an agent opens a tunnel, and `agents/NAME/relay`, where another server
//! uses one.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use http::header;
use hyper_util::rt::TokioIo;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::wire::TUNNEL_PROTOCOL;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::SERVERS;
use stoa_registry::authorize;

use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::edge::transport::tunnels::{RegisteredTunnel, relay};
use crate::edge::transport::upgrade::ProtocolUpgrade;

/// Accepts a tunnel from an agent.
///
/// # Errors
/// 403 for anyone but that agent, 400 if the request has no matching `Upgrade` header.
pub(crate) async fn open(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    // A tunnel receives the requests meant for the agent, so not even administrators may open one.
    let is_own = info
        .grant
        .certificate_user()
        .and_then(authorize::agent_name)
        == Some(agent.as_str());
    if !is_own {
        return Err(StatusError::forbidden_text(
            "only the agent itself may open its tunnel, using its client certificate",
        ));
    }
    let upgrade = ProtocolUpgrade::from_request(TUNNEL_PROTOCOL, &request).ok_or_else(|| {
        StatusError::bad_request(format!(
            "a tunnel requires HTTP/1.1 with Upgrade: {TUNNEL_PROTOCOL}"
        ))
    })?;
    upgrade.enable_keepalive().map_err(StatusError::internal)?;
    let guard = context.reauthorizer.register(info.grant);
    let dialled = request.headers().get(header::HOST);
    let is_direct = dialled.is_some_and(|host| *host == context.address);
    let tunnel = RegisteredTunnel::new(context.agents.tunnels.entry(&agent), is_direct);
    let shutdown = context.shutdown.clone();
    Ok(upgrade.accept(TUNNEL_PROTOCOL, move |upgraded| async move {
        let served = tunnel.serve(TokioIo::new(upgraded), &guard);
        shutdown.run_until_cancelled(served).await;
    }))
}

/// Connects another server to the agent's next tunnel, if it arrives within `timeoutSeconds`.
/// Otherwise, or without an `Upgrade` header, returns 204 if the agent is connected to this server.
///
/// # Errors
/// 403 for anyone but a server, 404 if the agent is not connected.
pub(crate) async fn lend(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    // An agent trusts whatever arrives on a tunnel, past all admission and auditing.
    let user = info.grant.certificate_user();
    if !user.is_some_and(|user| user.is_in(SERVERS)) {
        return Err(StatusError::forbidden_text(
            "only a server may use an agent's tunnel, using its client certificate",
        ));
    }
    let tunnels = context.agents.tunnels.entry(&agent);
    let wait = Duration::from_secs(info.params.timeout_seconds.unwrap_or_default());
    let upgrade = ProtocolUpgrade::from_request(TUNNEL_PROTOCOL, &request);
    if let Some(upgrade) = upgrade
        && (!wait.is_zero() || tunnels.has_idle())
    {
        let claim = relay::claim(&tunnels, wait);
        if let Some(Some(tunnel)) = context.shutdown.run_until_cancelled(claim).await {
            upgrade.enable_keepalive().map_err(StatusError::internal)?;
            let shutdown = context.shutdown.clone();
            return Ok(upgrade.accept(TUNNEL_PROTOCOL, move |peer| async move {
                shutdown
                    .run_until_cancelled(relay::splice(peer, tunnel))
                    .await;
            }));
        }
    }
    if tunnels.is_connected() {
        return Ok(response::text(204, ""));
    }
    let resource = GroupResource::new(GROUP, "agents/relay");
    Err(StatusError::not_found(&resource, &agent))
}
