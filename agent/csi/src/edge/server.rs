//! Serves gRPC on a Unix socket.

use std::convert::Infallible;
use std::io;
use std::path::Path;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixListener;
use tonic::Status;
use tonic_prost::ProstCodec;

use crate::message::CsiCall;

/// A request whose message has not been read.
pub type GrpcRequest = http::Request<Incoming>;

/// An encoded response.
pub type GrpcResponse = http::Response<tonic::body::Body>;

/// Creates a socket, whose path may be of any length.
///
/// # Errors
/// The path exists, or its directory does not.
pub fn listen(socket: &Path) -> io::Result<UnixListener> {
    let (_dir, path) = super::short_path(socket)?;
    UnixListener::bind(path)
}

/// Passes each request to `route`. Returns why no further connection can be accepted.
pub async fn serve<F>(
    listener: UnixListener,
    route: impl Fn(GrpcRequest) -> F + Clone + Send + 'static,
) -> io::Error
where
    F: Future<Output = GrpcResponse> + Send + 'static,
{
    loop {
        let (socket, route) = match listener.accept().await {
            Ok((socket, _)) => (socket, route.clone()),
            Err(error) => return error,
        };
        let service = hyper::service::service_fn(move |request| {
            let response = route(request);
            async { Ok::<_, Infallible>(response.await) }
        });
        let server = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
    }
}

/// Responds to a call with one request and one response.
pub async fn unary<C: CsiCall, F>(request: GrpcRequest, handle: impl FnOnce(C) -> F) -> GrpcResponse
where
    F: Future<Output = Result<C::Response, Status>>,
{
    let mut handle = Some(handle);
    let service = tower::service_fn(|request: tonic::Request<C>| {
        let response = handle.take().expect("a unary call has one request")(request.into_inner());
        async { response.await.map(tonic::Response::new) }
    });
    let mut server = tonic::server::Grpc::new(ProstCodec::<C::Response, C>::default());
    server.unary(service, request).await
}
