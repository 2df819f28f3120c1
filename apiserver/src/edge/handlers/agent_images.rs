//! `agents/NAME/images`: proxies `stoa image` to an agent. A loaded name holds for the tasks of all
//! namespaces, so only a permission for the whole cluster grants this subresource.

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, Method, header};
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::StatusError;

use super::resources::RequestInfo;
use super::{agent_proxy, exec};
use crate::edge::context::ApiContext;
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response;

/// Returns `create` for a load, which is a GET that opens a WebSocket.
pub(crate) fn required_verb(path: &ResourcePath, headers: &HeaderMap) -> Option<&'static str> {
    let route = (&*path.group, &*path.resource, path.subresource.as_deref());
    (route == (GROUP, "agents", Some("images")) && headers.contains_key(header::UPGRADE))
        .then_some("create")
}

/// Loads, lists or removes images, according to the verb that was authorised.
pub(crate) async fn handle(
    context: &ApiContext,
    info: RequestInfo,
    agent: &str,
    request: Request,
) -> Result<Response, StatusError> {
    if info.params.dry_run {
        return Err(StatusError::bad_request("images do not support dryRun"));
    }
    let failure = |code, text: &str| match code {
        400 => StatusError::bad_request(text),
        _ => StatusError::unavailable(format!("agent \"{agent}\" failed ({code}): {text}")),
    };
    let query = request.uri().query().unwrap_or_default();
    let method = match info.verb {
        "create" => {
            let path = format!("/v1/images/load?{query}");
            return exec::proxy_session(context, info, (agent, &path), request, failure).await;
        }
        "delete" => Method::DELETE,
        _ => Method::GET,
    };
    let path = format!("/v1/images?{query}");
    let headers = HeaderMap::new();
    let sent = agent_proxy::send_to_agent(context, agent, (&method, &path, &headers), Bytes::new());
    let (head, body) = sent.await?.into_parts();
    if !head.status.is_success() {
        let text = agent_proxy::error_text(body).await;
        return Err(failure(head.status.as_u16(), &text));
    }
    let list = agent_proxy::read_response(context, agent, body).await?;
    Ok(response::bytes(200, "application/json", list))
}
