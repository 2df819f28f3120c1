//! Makes one call on a connection of its own, so that a restarted plugin needs no recovery.

pub(crate) mod server;

use std::fs::File;
use std::io;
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

const ORIGIN: &str = "http://localhost";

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
    response.map_err(late).flatten().map_err(failure::<C>)
}

/// Makes a call whose response is a stream, and passes each message to `receive` until it ends.
///
/// # Errors
/// The plugin is unavailable, or returns an error.
pub async fn watch<C: CsiCall>(
    socket: &Path,
    request: C,
    mut receive: impl FnMut(C::Response),
) -> Result<(), CsiError> {
    let follow = async {
        let mut sender = connect(socket).await?;
        let service = tower::service_fn(move |request| sender.send_request(request));
        let mut grpc = Grpc::with_origin(service, Uri::from_static(ORIGIN));
        let request = Request::new(request);
        let path = PathAndQuery::from_static(C::PATH);
        let response = grpc.server_streaming(request, path, ProstCodec::default());
        let mut messages = response.await?.into_inner();
        while let Some(message) = messages.message().await? {
            receive(message);
        }
        Ok(())
    };
    Box::pin(follow).await.map_err(failure::<C>)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn failure<C: CsiCall>(status: Status) -> CsiError {
    CsiError {
        method: C::METHOD,
        code: status.code(),
        message: status.message().chars().take(MESSAGE_CHARS_MAX).collect(),
    }
}

async fn send<C: CsiCall>(socket: &Path, request: Request<C>) -> Result<C::Response, Status> {
    let mut sender = connect(socket).await?;
    let service = tower::service_fn(move |request| sender.send_request(request));
    let mut grpc = Grpc::with_origin(service, Uri::from_static(ORIGIN));
    let path = PathAndQuery::from_static(C::PATH);
    let response = grpc.unary(request, path, ProstCodec::default()).await?;
    Ok(response.into_inner())
}

/// Returns a path to a socket that lasts as long as the file. An address holds only 107 bytes.
fn short_path(socket: &Path) -> io::Result<(File, String)> {
    let dir = File::open(socket.parent().unwrap_or(socket))?;
    let name = socket.file_name().unwrap_or_default().display();
    let path = format!("/proc/self/fd/{}/{name}", dir.as_raw_fd());
    Ok((dir, path))
}

async fn connect(socket: &Path) -> Result<http2::SendRequest<tonic::body::Body>, Status> {
    let unavailable = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
    let (_dir, path) = short_path(socket).map_err(|error| unavailable(&error))?;
    let socket = UnixStream::connect(path).await;
    let socket = TokioIo::new(socket.map_err(|error| unavailable(&error))?);
    let connected = http2::handshake(TokioExecutor::new(), socket).await;
    let (sender, connection) = connected.map_err(|error| unavailable(&error))?;
    // It ends when the sender and the request are dropped.
    tokio::spawn(connection);
    Ok(sender)
}
