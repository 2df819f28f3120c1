//! Watches over WebSocket (RFC 6455), as in kube-apiserver: one text frame per event. Only HTTP/1.1
//! connections support it.
//!
//! The frames contain the lines of the normal watch response. Pings check that the client is alive;
//! its messages are ignored.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use stoa_objects::status::StatusError;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::upgrade::{ProtocolUpgrade, has_token, header_tokens};

pub(crate) const PROTOCOL: &str = "websocket";

/// The interval between pings. The client has the same time again to respond.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// How long the closing handshake may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum size of a client message. Clients need not send any.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The prefix under which browsers send a bearer token as a subprotocol. This server takes tokens
/// only from headers, and must not echo this subprotocol.
pub(crate) const BEARER_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// A valid WebSocket upgrade request.
#[derive(Debug)]
pub(crate) struct WebSocketUpgrade {
    upgrade: ProtocolUpgrade,
    accept: HeaderValue,
    protocol: Option<HeaderValue>,
    is_binary: bool,
}

/// Parses the request's WebSocket handshake. Returns `None` if it does not request an upgrade or
/// cannot have one.
///
/// # Errors
/// 400 for an incomplete handshake, 403 for a cross-origin request.
pub(crate) fn upgrade_request(request: &Request) -> Result<Option<WebSocketUpgrade>, StatusError> {
    let Some(upgrade) = ProtocolUpgrade::from_request(PROTOCOL, request) else {
        return Ok(None);
    };
    let headers = request.headers();
    check_origin(headers)?;
    let (accept, protocol) = handshake(headers)?;
    Ok(Some(WebSocketUpgrade {
        upgrade,
        accept,
        protocol,
        is_binary: false,
    }))
}

/// Prevents cross-site WebSocket hijacking. A browser lets any page open a WebSocket to any server
/// and sends the user's client certificate automatically, but it reports the page's origin. A page
/// that sends a token may connect, because it was given that token. Some libraries send an origin too.
/// Every browser calls itself Mozilla, which a page cannot change for a WebSocket.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), StatusError> {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    let site = origin.to_str().ok().and_then(|text| text.split_once("://"));
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let is_own = site.is_some_and(|(_, site)| host.is_some_and(|host| host == site));
    let is_browser = headers
        .get(header::USER_AGENT)
        .is_some_and(|it| it.as_bytes().starts_with(b"Mozilla/"));
    if is_own || !is_browser || headers.contains_key(header::AUTHORIZATION) {
        Ok(())
    } else {
        Err(StatusError::forbidden_text(
            "a cross-origin WebSocket request requires a bearer token",
        ))
    }
}

/// Returns the `Sec-WebSocket-Accept` value, and the chosen subprotocol if the client offered any.
fn handshake(headers: &HeaderMap) -> Result<(HeaderValue, Option<HeaderValue>), StatusError> {
    let wrong = |text: &str| StatusError::bad_request(format!("WebSocket handshake: {text}"));
    if !has_token(headers, &header::CONNECTION, "upgrade") {
        return Err(wrong("the Connection header must contain Upgrade"));
    }
    let one = |name: HeaderName| {
        let mut all = headers.get_all(name).iter();
        let first = all.next()?;
        if all.next().is_some() {
            return None;
        }
        Some(first)
    };
    if one(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err(wrong("the Sec-WebSocket-Version header must be 13"));
    }
    let key = one(header::SEC_WEBSOCKET_KEY).filter(|key| {
        let decoded = STANDARD.decode(key.as_bytes());
        decoded.is_ok_and(|nonce| nonce.len() == 16)
    });
    let key =
        key.ok_or_else(|| wrong("the header Sec-WebSocket-Key must be 16 bytes in base64"))?;
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
    let accept = accept.map_err(StatusError::internal)?;
    let words = header_tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL);
    let protocol = words
        .into_iter()
        .find(|word| !word.starts_with(BEARER_PREFIX));
    let protocol = protocol.and_then(|word| HeaderValue::from_str(&word).ok());
    Ok((accept, protocol))
}

impl WebSocketUpgrade {
    /// Sends the response's bytes as they come, in binary frames, as kube-apiserver does for logs.
    pub(crate) fn binary(self) -> Self {
        let protocol = self.protocol.filter(|protocol| protocol == "binary.k8s.io");
        Self {
            protocol,
            is_binary: true,
            ..self
        }
    }

    /// Accepts the WebSocket and sends the watch over it. `timeout` is how long the client may go
    /// without reading.
    pub(crate) fn serve(self, watch: Response, timeout: Duration) -> Response {
        let Self {
            upgrade,
            accept,
            protocol,
            is_binary,
        } = self;
        let body = watch.into_body();
        let mut response = upgrade.accept(PROTOCOL, move |upgraded| {
            serve_socket(upgraded, body, timeout, is_binary)
        });
        let headers = response.headers_mut();
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
        if let Some(protocol) = protocol {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response
    }
}

type WatchSocket = WebSocketStream<TokioIo<Upgraded>>;

async fn serve_socket(upgraded: Upgraded, body: Body, timeout: Duration, is_binary: bool) {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let socket = TokioIo::new(upgraded);
    let mut socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
    let session = WebSocketSession {
        timeout,
        is_binary,
        last_received: Instant::now(),
    };
    if session.run(&mut socket, body).await.is_some() {
        // The client may have disconnected already.
        let _gone = tokio::time::timeout(CLOSE_TIMEOUT, close(&mut socket)).await;
    }
}

/// Performs the closing handshake and shuts down the TLS stream.
async fn close(socket: &mut WatchSocket) -> std::io::Result<()> {
    let goodbye = CloseFrame {
        code: CloseCode::Normal,
        reason: Utf8Bytes::default(),
    };
    // This fails if the client closed first. Reading then sends the close reply.
    let _sent = socket.close(Some(goodbye)).await;
    while let Some(Ok(_)) = socket.next().await {}
    socket.get_mut().shutdown().await
}

struct WebSocketSession {
    timeout: Duration,
    is_binary: bool,
    /// When the client last sent anything.
    last_received: Instant,
}

impl WebSocketSession {
    /// Sends the watch's lines. Returns `None` if the client has disconnected or stopped reading.
    async fn run(mut self, socket: &mut WatchSocket, mut body: Body) -> Option<()> {
        let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                chunk = body.frame() => {
                    let Some(Ok(chunk)) = chunk else { return Some(()) };
                    match chunk.into_data() {
                        Ok(bytes) if self.is_binary => self.send(socket, Message::Binary(bytes)).await?,
                        Ok(lines) => self.send_lines(socket, &lines).await?,
                        Err(_trailers) => {}
                    }
                }
                message = socket.next() => match message?.ok()? {
                    Message::Close(_) => return Some(()),
                    Message::Ping(_) | Message::Pong(_) | Message::Text(_)
                    | Message::Binary(_) | Message::Frame(_) => self.last_received = Instant::now(),
                },
                now = pings.tick() => {
                    if now.duration_since(self.last_received) > PING_INTERVAL * 2 {
                        return None;
                    }
                    self.send(socket, Message::Ping(Bytes::new())).await?;
                }
            }
        }
    }

    /// Sends each line as one frame.
    async fn send_lines(&self, socket: &mut WatchSocket, lines: &Bytes) -> Option<()> {
        let lines = lines.split(|byte| *byte == b'\n');
        for line in lines.filter(|line| !line.is_empty()) {
            // JSON is always UTF-8, so this never fails.
            let text = std::str::from_utf8(line).ok()?;
            self.send(socket, Message::text(text)).await?;
        }
        Some(())
    }

    async fn send(&self, socket: &mut WatchSocket, message: Message) -> Option<()> {
        let sent = tokio::time::timeout(self.timeout, socket.send(message));
        sent.await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_static(value));
        }
        headers
    }

    const GOOD: [(&str, &str); 4] = [
        ("upgrade", "WebSocket"),
        ("connection", "keep-alive, Upgrade"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];

    #[test]
    fn rfc_6455_example_handshake() {
        let (accept, protocol) = handshake(&headers(&GOOD)).unwrap();
        assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(protocol, None);
        let token = "base64url.bearer.authorization.k8s.io.eA, v1.x";
        let requests = [&GOOD[..], &[("sec-websocket-protocol", token)]].concat();
        let (_, protocol) = handshake(&headers(&requests)).unwrap();
        assert_eq!(protocol.unwrap(), "v1.x", "a token is not sent back");
    }

    #[test]
    fn cross_origin_requests() {
        for (lines, is_good) in [
            (&[("host", "h:1")][..], true),
            (&[("host", "h:1"), ("origin", "https://h:1")], true),
            (&[("host", "h:1"), ("origin", "https://h")], false),
            (&[("host", "h:1"), ("origin", "null")], false),
            (&[("origin", "https://evil.example")], false),
            (
                &[
                    ("host", "h:1"),
                    ("origin", "https://evil.example"),
                    ("authorization", "Bearer x"),
                ],
                true,
            ),
        ] {
            assert!(check_origin(&headers(lines)).is_ok(), "{lines:?}");
            let of_browser = [lines, &[("user-agent", "Mozilla/5.0")]].concat();
            assert_eq!(
                check_origin(&headers(&of_browser)).is_ok(),
                is_good,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn incomplete_handshakes() {
        for (name, value) in [
            ("connection", "close"),
            ("sec-websocket-version", "8"),
            ("sec-websocket-key", ""),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25j"),
            ("sec-websocket-key", "***"),
        ] {
            let mut lines = GOOD.to_vec();
            lines.retain(|(own, _)| *own != name);
            assert_eq!(handshake(&headers(&lines)).unwrap_err().code(), 400);
            lines.push((name, value));
            let failure = handshake(&headers(&lines)).unwrap_err();
            assert_eq!(failure.code(), 400, "{name}: {value}");
        }
        let twice = [&GOOD[..], &[("sec-websocket-version", "13")]].concat();
        assert!(handshake(&headers(&twice)).is_err());
    }
}
