//! Makes one call on a connection of its own, so that a restarted plugin needs no recovery.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use http::Uri;
use http::uri::PathAndQuery;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::error::CsiError;
use crate::message::CsiCall;

/// A plugin's message is cut to this length, because it is stored in the status of objects.
const MESSAGE_CHARS_MAX: usize = 240;

/// Calls the plugin that listens on `socket`.
///
/// # Errors
/// The plugin is unavailable, returns an error, or does not respond within `limit`.
pub async fn call<C: CsiCall>(
    socket: &Path,
    request: C,
    limit: Duration,
) -> Result<C::Response, CsiError> {
    let mut request = Request::new(request);
    request.set_timeout(limit);
    let response = timeout(limit, Box::pin(send(socket, request))).await;
    let late = |_elapsed| Status::deadline_exceeded(format!("no response within {limit:?}"));
    response.map_err(late).flatten().map_err(|status| CsiError {
        method: C::METHOD,
        code: status.code(),
        message: status.message().chars().take(MESSAGE_CHARS_MAX).collect(),
    })
}

async fn send<C: CsiCall>(socket: &Path, request: Request<C>) -> Result<C::Response, Status> {
    let unavailable = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
    // The address of a socket holds only 107 bytes.
    let dir = File::open(socket.parent().unwrap_or(socket)).map_err(|error| unavailable(&error))?;
    let name = socket.file_name().unwrap_or_default().display();
    let socket = UnixStream::connect(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd())).await;
    let socket = TokioIo::new(socket.map_err(|error| unavailable(&error))?);
    let connected = http2::handshake(TokioExecutor::new(), socket).await;
    let (mut sender, connection) = connected.map_err(|error| unavailable(&error))?;
    // It ends when the sender and the request are dropped.
    tokio::spawn(connection);
    let service = tower::service_fn(move |request| sender.send_request(request));
    let mut grpc = Grpc::with_origin(service, Uri::from_static("http://localhost"));
    let path = PathAndQuery::from_static(C::PATH);
    let response = grpc.unary(request, path, ProstCodec::default()).await?;
    Ok(response.into_inner())
}
