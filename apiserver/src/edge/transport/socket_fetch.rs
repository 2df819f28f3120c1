//! Any GET request of the console over a WebSocket. A browser opens six HTTP/1.1 connections to a
//! host for all its tabs, which a few watches would use up. WebSockets have no such limit.
//!
//! The first message is the status code, the next ones are the body, and an empty one is its end. A
//! page cannot set a WebSocket's headers, so it sends the session's key and `Accept` as subprotocols.
//! With the key alone, the handshake is the route's own, such as that of exec.

use std::future::ready;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, header};
use stoa_objects::status::StatusError;

use super::connection_handler::ConnectionHandler;
use super::upgrade::header_tokens;
use super::websocket;
use crate::edge::auth::console_sessions::KEY_HEADER;

const KEY_PREFIX: &str = "stoa-session-key.";
const ACCEPT_PREFIX: &str = "accept.";

/// Returns true if the request is such a handshake.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    [KEY_PREFIX, ACCEPT_PREFIX]
        .iter()
        .all(|prefix| subprotocol(headers, prefix).is_some())
}

/// Moves a session's key from the subprotocols to its header, so that no route echoes it, or passes
/// it on to an agent or a Pod.
pub(crate) fn move_session_key(headers: &mut HeaderMap) {
    let Some(key) = subprotocol(headers, KEY_PREFIX) else {
        return;
    };
    let mut others = header_tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL);
    others.retain(|one| !one.starts_with(KEY_PREFIX));
    headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
    for (name, value) in [
        (KEY_HEADER, key),
        (header::SEC_WEBSOCKET_PROTOCOL, others.join(", ")),
    ] {
        let value = HeaderValue::try_from(value)
            .ok()
            .filter(|value| !value.is_empty());
        headers.extend(value.map(|value| (name, value)));
    }
}

/// Completes the handshake, and then handles the request like any other. A browser hides why a
/// handshake failed, and starts the next one only after this one.
pub(crate) fn accept(handler: &ConnectionHandler, request: Request) -> Response {
    try_accept(handler, request).unwrap_or_else(IntoResponse::into_response)
}

fn try_accept(handler: &ConnectionHandler, mut request: Request) -> Result<Response, StatusError> {
    let malformed = || StatusError::bad_request("this is not a WebSocket handshake of the console");
    let socket = websocket::upgrade_request(&request)?.ok_or_else(malformed)?;
    if request.method() != Method::GET {
        return Err(malformed());
    }

    let headers = request.headers_mut();
    move_session_key(headers);
    let accept = subprotocol(headers, ACCEPT_PREFIX)
        .and_then(|text| HeaderValue::try_from(URL_SAFE_NO_PAD.decode(text).ok()?).ok());
    if !headers.contains_key(KEY_HEADER) {
        return Err(malformed());
    }
    headers.insert(header::ACCEPT, accept.ok_or_else(malformed)?);
    headers.remove(header::UPGRADE);
    headers.remove(header::ACCEPT_ENCODING);
    let messages = stream::once(handler.handle(request)).flat_map(|response| {
        let status = Bytes::from(response.status().as_u16().to_string());
        let body = response.into_body().into_data_stream();
        stream::iter([Ok(status)])
            .chain(body.try_filter(|chunk| ready(!chunk.is_empty())))
            .chain(stream::iter([Ok(Bytes::new())]))
    });
    let context = handler.api.context();
    let messages = messages.take_until(context.shutdown.clone().cancelled_owned());
    let messages = Response::new(Body::from_stream(messages));
    Ok(socket
        .binary()
        .serve(messages, context.limits.header_timeout))
}

/// Returns the rest of the subprotocol that starts with `prefix`.
fn subprotocol(headers: &HeaderMap, prefix: &str) -> Option<String> {
    let offered = header_tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL);
    let rest = offered.iter().find_map(|one| one.strip_prefix(prefix));
    rest.map(str::to_owned)
}
