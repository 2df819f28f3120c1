//! `agents/NAME/images`: proxies `stoa image` to an agent. A loaded name holds for the tasks of all
//! namespaces, so only a permission for the whole cluster grants this subresource.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, Method};
use stoa_objects::status::StatusError;

use super::{agent_proxy, exec, image_archives};
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;

/// Loads, lists or removes images, according to the verb that was authorised.
pub(crate) async fn handle(
    State(context): ApiState,
    Path(agent): Path<String>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    image_archives::refuse_dry_run(&info)?;
    let failure = |code, text: &str| match code {
        400 => StatusError::bad_request(text),
        _ => StatusError::unavailable(format!("agent \"{agent}\" failed ({code}): {text}")),
    };
    let query = request.uri().query().unwrap_or_default();
    let method = match info.verb {
        "create" => {
            let path = format!("/v1/images/load?{query}");
            return exec::proxy_session(&context, info, (&agent, &path), request, failure).await;
        }
        "delete" => Method::DELETE,
        _ => Method::GET,
    };
    let path = format!("/v1/images?{query}");
    let headers = HeaderMap::new();
    let sent =
        agent_proxy::send_to_agent(&context, &agent, (&method, &path, &headers), Bytes::new());
    let (head, body) = sent.await?.into_parts();
    if !head.status.is_success() {
        let text = agent_proxy::error_text(body).await;
        return Err(failure(head.status.as_u16(), &text));
    }
    let list = agent_proxy::read_response(&context, &agent, body).await?;
    Ok(response::bytes(200, "application/json", list))
}
