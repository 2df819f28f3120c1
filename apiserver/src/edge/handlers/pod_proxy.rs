//! `.../pods/NAME[:PORT]/proxy/PATH`: passes an HTTP request to a port of a Pod. It goes through the
//! agent's port forwarding, so the server needs no route to the Pod.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use client::channel::{ChannelFrame, PROTOCOLS};
use client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use hyper_util::rt::TokioIo;
use manifests::kinds::Task;
use objects::status::StatusError;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::tungstenite::handshake::client::generate_key;

use super::agent_proxy;
use super::resources::RequestInfo;
use crate::edge::context::ApiContext;

const BUFFER_BYTES: usize = 32 << 10;

/// Headers that belong to the connection to the API server or that carry its credentials. The Pod
/// neither receives nor sets them.
const DROPPED: [HeaderName; 7] = [
    header::AUTHORIZATION,
    header::CONNECTION,
    header::COOKIE,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SET_COOKIE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Sends the request to the Pod, and streams its response.
pub(super) async fn handle(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    mut request: Request,
) -> Result<Response, StatusError> {
    let target = info.path.name.as_deref().unwrap_or_default();
    let (name, port) = match target.split(':').collect::<Vec<_>>()[..] {
        [name] => (name, ""),
        [name, port] | ["http" | "", name, port] => (name, port),
        _ => {
            return Err(StatusError::bad_request(
                "write NAME or NAME:PORT; the proxy speaks only plain HTTP to a Pod",
            ));
        }
    };
    let stored = agent_proxy::get_task(context, &info, name).await?;
    let task = Task::deserialize(&stored).map_err(StatusError::internal)?;
    let port = resolve_port(&task, port)
        .ok_or_else(|| StatusError::bad_request(format!("pod {name:?} has no port {port:?}")))?;
    let path = format!(
        "/v1/tasks/{}/0/portforward?ports={port}",
        task.metadata.uid.unwrap_or_default()
    );
    let stream = connect(
        context,
        &info,
        agent_proxy::task_agent(&stored, name)?,
        &path,
    )
    .await?;
    let failed = |error: hyper::Error| {
        StatusError::unavailable(format!(
            "port {port} of pod {name:?} does not respond: {error}"
        ))
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    tokio::spawn(connection);
    *request.uri_mut() = pod_uri(request.uri())
        .parse()
        .map_err(StatusError::internal)?;
    *request.version_mut() = http::Version::HTTP_11;
    strip(request.headers_mut());
    request
        .headers_mut()
        .insert(header::HOST, HeaderValue::from_static("localhost"));
    let response =
        tokio::time::timeout(context.limits.request_timeout, sender.send_request(request)).await;
    let response = response
        .map_err(|_late| StatusError::timeout(format!("pod {name:?} did not respond in time")))?;
    let (mut head, body) = response.map_err(failed)?.into_parts();
    strip(&mut head.headers);
    // A browser must not run a Pod's scripts with the API server's origin.
    head.headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox"),
    );
    let guard = context.reauthorizer.register(info.grant);
    Ok(Response::from_parts(
        head,
        Body::new(guard.wrap(body, |_| Bytes::new())),
    ))
}

/// Resolves a number or a name. Without either, the Pod's first port is used, or else 80. On the
/// host's network only the Pod's own ports are reachable.
fn resolve_port(task: &Task, text: &str) -> Option<i32> {
    let ports = task.status.as_ref().map_or(&[][..], |run| &run.ports);
    let mut declared = ports.iter().filter(|port| {
        text.is_empty()
            || port.name.as_deref() == Some(text)
            || text.parse() == Ok(port.container_port)
    });
    let other = if text.is_empty() {
        Some(80)
    } else {
        text.parse::<u16>().ok().map(i32::from)
    };
    let other = other.filter(|_| !manifests::ports::uses_host_network(&task.spec));
    declared.next().map(|port| port.container_port).or(other)
}

/// Returns the path after `/proxy`, and the query.
fn pod_uri(uri: &http::Uri) -> String {
    // `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy` has seven segments.
    let rest = uri.path().splitn(9, '/').nth(8).unwrap_or_default();
    format!(
        "/{rest}{}",
        uri.query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default()
    )
}

fn strip(headers: &mut HeaderMap) {
    let names = headers
        .keys()
        .filter(|name| name.as_str().starts_with("impersonate-"));
    for name in names.cloned().chain(DROPPED).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Opens a forwarded TCP connection through the agent.
async fn connect(
    context: &ApiContext,
    info: &RequestInfo,
    agent: &str,
    path: &str,
) -> Result<DuplexStream, StatusError> {
    let key = HeaderValue::try_from(generate_key()).map_err(StatusError::internal)?;
    let headers = HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static(PROTOCOLS[0]),
        ),
        (header::SEC_WEBSOCKET_KEY, key),
    ]);
    let response = agent_proxy::call_agent(context, info, agent, (path, &headers)).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(StatusError::unavailable(
            agent_proxy::error_text(response.into_body()).await,
        ));
    }
    let upgraded = hyper::upgrade::on(response)
        .await
        .map_err(StatusError::internal)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_gets_its_path_and_no_credentials() {
        let uri = "/api/v1/namespaces/a/pods/p:80/proxy/x/y%20z/?q=1".parse();
        assert_eq!(pod_uri(&uri.unwrap()), "/x/y%20z/?q=1");
        let names = ["authorization", "cookie", "impersonate-user", "accept"];
        let header = |name| (HeaderName::from_static(name), HeaderValue::from_static("x"));
        let mut headers = HeaderMap::from_iter(names.map(header));
        strip(&mut headers);
        assert_eq!(headers.keys().collect::<Vec<_>>(), [header::ACCEPT]);
    }
}
