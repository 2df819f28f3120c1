//! Client and server ends of a WebSocket that carries the channel protocol (`channel.rs`).

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use http::{HeaderValue, Request, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kube::client::Body;
use tokio::io::AsyncWriteExt;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
pub use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::exchange;
use crate::channel::{ChannelFrame, PROTOCOLS};
use crate::error::{ApiRequestError, FailureStatus};

/// The usual limit of a message. Most clients send tens of kilobytes, and Ansible sends 1 MiB after
/// the channel's number.
pub const MESSAGE_BYTES_MAX: usize = (1 << 20) + 1;

/// Read and write buffer size. The default of 128 KiB would dominate the memory of an idle stream.
const BUFFER_BYTES: usize = 16 << 10;

type UpgradedWebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// The write half of a WebSocket.
#[derive(Debug)]
pub struct WebSocketWriter {
    socket: SplitSink<UpgradedWebSocket, Message>,
    is_base64: bool,
}

/// The read half of a WebSocket.
#[derive(Debug)]
pub struct WebSocketReader {
    socket: SplitStream<UpgradedWebSocket>,
    /// A message that `wait_for_activity` has read ahead.
    peeked: Option<Message>,
    is_base64: bool,
}

/// Opens a WebSocket to the API server.
///
/// # Errors
/// The server rejects the request or does not respond.
pub async fn dial(
    client: &kube::Client,
    path: &str,
) -> Result<(WebSocketWriter, WebSocketReader), ApiRequestError> {
    dial_with_protocols(client, path, &PROTOCOLS.join(", ")).await
}

/// Opens a WebSocket. `protocols` is the value of the `Sec-WebSocket-Protocol` header.
///
/// # Errors
/// The server rejects the request or does not respond.
pub async fn dial_with_protocols(
    client: &kube::Client,
    path: &str,
    protocols: &str,
) -> Result<(WebSocketWriter, WebSocketReader), ApiRequestError> {
    let key = STANDARD.encode(uuid::Uuid::new_v4().as_bytes());
    let request = Request::get(path)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, &key)
        .header(header::SEC_WEBSOCKET_PROTOCOL, protocols)
        .body(Body::empty())
        .map_err(kube::Error::HttpError)?;
    let response = client.send(request).await?;
    let status = response.status();
    let accept_key_matches = response
        .headers()
        .get(header::SEC_WEBSOCKET_ACCEPT)
        .map(HeaderValue::as_bytes)
        == Some(derive_accept_key(key.as_bytes()).as_bytes());
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = exchange::read_body(response).await?;
        return Err(FailureStatus::from_response(status.as_u16(), &body).into());
    }
    if !accept_key_matches {
        let message = b"invalid Sec-WebSocket-Accept header: a proxy may be intercepting WebSocket connections";
        return Err(FailureStatus::from_response(502, message).into());
    }
    let upgraded = hyper::upgrade::on(response).await;
    let upgraded = upgraded.map_err(kube::Error::HyperError)?;
    Ok(connect(upgraded).await)
}

/// Returns the client end of a WebSocket after the handshake.
pub async fn connect(upgraded: Upgraded) -> (WebSocketWriter, WebSocketReader) {
    split_socket(upgraded, Role::Client, false, MESSAGE_BYTES_MAX).await
}

/// Returns the server end of a WebSocket after a handshake that has chosen this subprotocol. A larger
/// message than `message_bytes_max` ends the connection.
pub async fn serve(
    upgraded: Upgraded,
    protocol: &str,
    message_bytes_max: usize,
) -> (WebSocketWriter, WebSocketReader) {
    let is_base64 = protocol.ends_with("base64.channel.k8s.io");
    split_socket(upgraded, Role::Server, is_base64, message_bytes_max).await
}

async fn split_socket(
    upgraded: Upgraded,
    role: Role,
    is_base64: bool,
    message_bytes_max: usize,
) -> (WebSocketWriter, WebSocketReader) {
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_message_size(Some(message_bytes_max))
        .max_frame_size(Some(message_bytes_max));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), role, Some(config)).await;
    let (sink, stream) = socket.split();
    let writer = WebSocketWriter {
        socket: sink,
        is_base64,
    };
    let reader = WebSocketReader {
        socket: stream,
        peeked: None,
        is_base64,
    };
    (writer, reader)
}

impl WebSocketWriter {
    /// Sends a frame, waiting while the peer is not reading. Returns `None` if the connection is
    /// closed.
    pub async fn send_frame(&mut self, frame: &ChannelFrame) -> Option<()> {
        let message = if self.is_base64 {
            Message::Text(frame.encode_base64()?.into())
        } else {
            Message::Binary(frame.encode())
        };
        self.socket.send(message).await.ok()
    }

    /// Sends a raw message, for protocols without channels. Returns `None` if the connection is
    /// closed.
    pub async fn send(&mut self, bytes: Bytes) -> Option<()> {
        self.socket.send(Message::Binary(bytes)).await.ok()
    }

    /// Sends a ping so that proxies keep the connection open. Returns `None` if it is closed.
    pub async fn ping(&mut self) -> Option<()> {
        self.socket.send(Message::Ping(Bytes::new())).await.ok()
    }
}

impl WebSocketReader {
    /// Returns the next frame, or `None` if the connection is closed.
    pub async fn recv_frame(&mut self) -> Option<ChannelFrame> {
        loop {
            let message = self.recv_bytes().await?;
            if self.is_base64 && !message.is_empty() {
                // Skipping a malformed message would leave a gap in the input.
                return ChannelFrame::parse_base64(&message);
            }
            if let Some(frame) = ChannelFrame::parse(message) {
                return Some(frame);
            }
        }
    }

    /// Returns the next raw message, for protocols without channels, or `None` if the connection is
    /// closed.
    pub async fn recv_bytes(&mut self) -> Option<Bytes> {
        loop {
            match self.recv_message().await? {
                Message::Binary(bytes) => return Some(bytes),
                Message::Text(text) => return Some(text.into()),
                Message::Ping(_) | Message::Pong(_) | Message::Frame(_) | Message::Close(_) => {}
            }
        }
    }

    /// Waits for any message from the peer, such as a pong. Returns `None` if the connection is
    /// closed.
    pub async fn wait_for_activity(&mut self) -> Option<()> {
        let message = self.recv_message().await?;
        self.peeked = Some(message);
        Some(())
    }

    async fn recv_message(&mut self) -> Option<Message> {
        if let Some(early) = self.peeked.take() {
            return Some(early);
        }
        let message = self.socket.next().await?.ok()?;
        (!message.is_close()).then_some(message)
    }
}

/// Closes a WebSocket, and waits for at most `limit` until the peer has read everything. Closing the
/// connection earlier would make the peer's next ping reset it, and discard what is still buffered.
pub async fn close_gracefully(
    mut writer: WebSocketWriter,
    reader: WebSocketReader,
    limit: Duration,
) {
    let handshake = async {
        // client-go reports a close without the status "normal" as the failure of the command.
        let normal = CloseFrame {
            code: CloseCode::Normal,
            reason: "".into(),
        };
        writer
            .socket
            .send(Message::Close(Some(normal)))
            .await
            .ok()?;
        let mut socket = reader.socket.reunite(writer.socket).ok()?;
        let connection = socket.get_mut();
        connection.shutdown().await.ok()?;
        tokio::io::copy(connection, &mut tokio::io::sink())
            .await
            .ok()
    };
    // The peer may already have disconnected.
    let _gone = tokio::time::timeout(limit, handshake).await;
}
