//! TCP connections to tasks, through the port forwarding of their agents.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use stoa_client::channel::{ChannelFrame, PROTOCOLS};
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::tungstenite::handshake::client::generate_key;

use crate::edge::handlers::agent_proxy;
use crate::edge::transport::agent_client::AgentProxy;
use crate::engine::service_backends::{PortForwarder, TaskPort};

const BUFFER_BYTES: usize = 32 << 10;

impl PortForwarder for AgentProxy {
    fn forward<'a>(&'a self, port: &'a TaskPort) -> BoxFuture<'a, Result<DuplexStream, String>> {
        connect(self, port).boxed()
    }
}

async fn connect(agents: &AgentProxy, to: &TaskPort) -> Result<DuplexStream, String> {
    let key = HeaderValue::try_from(generate_key()).map_err(|error| error.to_string())?;
    let headers = HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static(PROTOCOLS[0]),
        ),
        (header::SEC_WEBSOCKET_KEY, key),
    ]);
    let path = format!(
        "/v1/tasks/{}/{}/portforward?ports={}",
        to.uid, to.attempt, to.port
    );
    let failed = |error: String| format!("agent {:?} does not respond: {error}", to.agent);
    let response = agents
        .send(
            &to.agent,
            to.agent_address.as_deref(),
            (&http::Method::GET, &path, &headers),
            Bytes::new(),
        )
        .await;
    let response = response.map_err(failed)?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(agent_proxy::error_text(response.into_body()).await);
    }
    let upgraded = hyper::upgrade::on(response).await;
    let upgraded = upgraded.map_err(|error| failed(error.to_string()))?;
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(relay(socket::connect(upgraded).await, far));
    Ok(near)
}

/// Copies between the data channel and the stream until either closes.
async fn relay((mut writer, mut reader): (WebSocketWriter, WebSocketReader), stream: DuplexStream) {
    let (mut input, mut output) = tokio::io::split(stream);
    let upload = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = input.read(&mut buffer).await.ok()? {
            writer
                .send_frame(&ChannelFrame::Data(
                    0,
                    Bytes::copy_from_slice(&buffer[..count]),
                ))
                .await?;
        }
        Some(())
    };
    let download = async {
        // The first message on the data channel and on the error channel is the port number.
        reader.recv_frame().await.and(reader.recv_frame().await)?;
        while let ChannelFrame::Data(0, bytes) = reader.recv_frame().await? {
            output.write_all(&bytes).await.ok()?;
        }
        Some(())
    };
    tokio::select! {
        _ = upload => {}
        _ = download => {}
    }
}
