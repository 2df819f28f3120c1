//! The WebSocket handshake of a stream: its subprotocol, and the limit of its messages.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::upgrade::OnUpgrade;
use stoa_client::channel::{PROTOCOLS, UNVERSIONED_PROTOCOL};
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use tokio::sync::Semaphore;
use tracing::debug;

use super::StreamRejection;

/// Kubernetes' limit of a message. Scripts send a whole file as one.
const LARGE_MESSAGE_BYTES_MAX: usize = 32 << 20;

/// The streams that accept such messages. A message is held in memory, so further concurrent streams
/// of this process get the usual limit.
static LARGE_MESSAGE_SLOTS: Semaphore = Semaphore::const_new(32);

/// Stands for a client that offers no subprotocol. It gets the unversioned one, as from a kubelet.
pub(super) const NO_PROTOCOL: &str = "";

pub(super) const UNVERSIONED_BASE64_PROTOCOL: &str = "base64.channel.k8s.io";

/// The subprotocols with channels, in order of preference.
pub(super) const CHANNEL_PROTOCOLS: [&str; 6] = [
    PROTOCOLS[0],
    PROTOCOLS[1],
    "v4.base64.channel.k8s.io",
    UNVERSIONED_PROTOCOL,
    UNVERSIONED_BASE64_PROTOCOL,
    NO_PROTOCOL,
];

/// Accepts the upgrade with one of the `known` subprotocols, and runs `serve` in a new task.
pub(super) fn accept_websocket(
    mut request: Request,
    known: &[&'static str],
    serve: impl FnOnce(&'static str, WebSocketWriter, WebSocketReader) -> BoxFuture<'static, ()>
    + Send
    + 'static,
) -> Result<Response, StreamRejection> {
    let bad_request = |text: String| (StatusCode::BAD_REQUEST, text);
    let (key, protocol) = handshake(request.headers(), known).map_err(bad_request)?;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let upgrade =
        upgrade.ok_or_else(|| bad_request("WebSocket over HTTP/2 is not supported".to_owned()))?;
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => {
                let slot = LARGE_MESSAGE_SLOTS.try_acquire();
                let bytes_max = if slot.is_ok() {
                    LARGE_MESSAGE_BYTES_MAX
                } else {
                    socket::MESSAGE_BYTES_MAX
                };
                let (ws_writer, ws_reader) = socket::serve(upgraded, protocol, bytes_max).await;
                serve(protocol, ws_writer, ws_reader).await;
            }
            Err(error) => debug!(%error, "WebSocket upgrade of a streaming request failed"),
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let accept = HeaderValue::from_str(&socket::derive_accept_key(key.as_bytes()));
    let accept = accept.map_err(|e| bad_request(e.to_string()))?;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if protocol != NO_PROTOCOL {
        headers.insert(
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static(protocol),
        );
    }
    Ok(response)
}

/// Returns the WebSocket subprotocols that the client offers.
pub(super) fn offered_protocols(headers: &HeaderMap) -> Vec<&str> {
    let lines = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect()
}

/// Returns the client's WebSocket key and the first subprotocol in `known` that the client offers.
/// The server has already validated the rest of the handshake.
fn handshake(
    headers: &HeaderMap,
    known: &[&'static str],
) -> Result<(HeaderValue, &'static str), String> {
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key =
        key.ok_or("exec, attach and port-forward require a WebSocket (Upgrade: websocket)")?;
    let mut offered = offered_protocols(headers);
    if offered.is_empty() {
        offered.push(NO_PROTOCOL);
    }
    let protocol = known.iter().copied().find(|own| offered.contains(own));
    let protocol = protocol.ok_or_else(|| {
        format!(
            "none of the protocols {offered:?} is supported; use {}",
            known.first().copied().unwrap_or_default()
        )
    })?;
    Ok((key.clone(), protocol))
}
