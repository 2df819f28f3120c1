//! Serves etcd's `Put` and `Range` from Stoa's store, so that one client can benchmark both
//! systems.

use std::convert::Infallible;
use std::future::Ready;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::combinators::WithTrailers;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use store::{ReplicatedStore, Txn, TxnError, TxnOp};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::grpc::message::{KvResponse, MalformedGrpcMessage, PutRequest, RangeRequest};
use crate::{TestResult, grpc};

/// gRPC status codes.
const INVALID_ARGUMENT: u16 = 3;
const UNIMPLEMENTED: u16 = 12;
const UNAVAILABLE: u16 = 14;

/// Serves until `stop`, then aborts any calls in flight.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve(
    listener: TcpListener,
    store: ReplicatedStore,
    stop: impl Future<Output = ()>,
) -> TestResult<()> {
    let mut connections = JoinSet::new();
    let mut stop = std::pin::pin!(stop);
    loop {
        tokio::select! {
            () = &mut stop => return Ok(()),
            accepted = listener.accept() => {
                let (stream, _peer) = accepted?;
                stream.set_nodelay(true)?;
                connections.spawn(serve_connection(stream, store.clone()));
            }
            Some(_ended) = connections.join_next() => {}
        }
    }
}

async fn serve_connection(stream: TcpStream, store: ReplicatedStore) {
    let service = service_fn(move |request| respond(store.clone(), request));
    let served = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(grpc::WINDOW_BYTES)
        .initial_connection_window_size(grpc::WINDOW_BYTES)
        .max_concurrent_streams(grpc::STREAMS_MAX)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    // A client disconnect is not a server error.
    drop(served);
}

type GrpcBody = WithTrailers<Full<Bytes>, Ready<Option<Result<HeaderMap, Infallible>>>>;

/// A failed call: a gRPC status code and a message.
struct GrpcError(u16, String);

impl From<MalformedGrpcMessage> for GrpcError {
    fn from(malformed: MalformedGrpcMessage) -> Self {
        Self(INVALID_ARGUMENT, malformed.to_string())
    }
}

impl From<hyper::Error> for GrpcError {
    fn from(error: hyper::Error) -> Self {
        Self(INVALID_ARGUMENT, error.to_string())
    }
}

impl From<TxnError> for GrpcError {
    fn from(error: TxnError) -> Self {
        Self(UNAVAILABLE, error.to_string())
    }
}

async fn respond(
    store: ReplicatedStore,
    request: Request<Incoming>,
) -> Result<Response<GrpcBody>, Infallible> {
    let (frame, trailers) = match dispatch(&store, request).await {
        Ok(frame) => (frame, ok_trailers()),
        Err(refused) => (Bytes::new(), error_trailers(&refused)),
    };
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(body);
    let content = HeaderValue::from_static(grpc::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, content);
    Ok(response)
}

async fn dispatch(store: &ReplicatedStore, request: Request<Incoming>) -> Result<Bytes, GrpcError> {
    let (head, body) = request.into_parts();
    let frame = body.collect().await?.to_bytes();
    match head.uri.path() {
        grpc::PUT => put(store, PutRequest::decode(&frame)?).await,
        grpc::RANGE => get(store, &RangeRequest::decode(&frame)?).await,
        other => Err(GrpcError(UNIMPLEMENTED, format!("no method {other}"))),
    }
}

async fn put(store: &ReplicatedStore, put: PutRequest) -> Result<Bytes, GrpcError> {
    let txn = Txn {
        // 0 makes the store generate a request ID.
        request_id: 0,
        stamp_ms: now_ms(),
        guards: Vec::new(),
        ops: vec![TxnOp::Put {
            key: put.key,
            value: put.value,
        }],
    };
    let outcome = store.txn(txn).await?;
    Ok(KvResponse::encode_put(outcome.revision()))
}

async fn get(store: &ReplicatedStore, get: &RangeRequest) -> Result<Bytes, GrpcError> {
    if !get.serializable {
        store.barrier().await?;
    }
    let view = store.view();
    let item = view.get(&get.key);
    Ok(KvResponse::encode_get(view.revision(), item.as_ref()))
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0))
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(grpc::STATUS, HeaderValue::from_static("0"));
    trailers
}

fn error_trailers(GrpcError(code, message): &GrpcError) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    trailers.insert(grpc::STATUS, HeaderValue::from(*code));
    if let Ok(message) = HeaderValue::from_str(message) {
        trailers.insert(grpc::MESSAGE, message);
    }
    trailers
}
