//! Serves etcd's `Put` and `Range` from Stoa's store, so that one client can benchmark both
//! systems.

use std::convert::Infallible;
use std::time::{SystemTime, UNIX_EPOCH};

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use stoa_csi::message::CsiCall;
use stoa_csi::{GrpcRequest, GrpcResponse, Status, unary};
use stoa_store::{ReplicatedStore, Txn, TxnOp};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::grpc::message::{KvResponse, PutRequest, RangeRequest};
use crate::{TestResult, grpc};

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

async fn respond(store: ReplicatedStore, request: GrpcRequest) -> Result<GrpcResponse, Infallible> {
    Ok(match request.uri().path() {
        PutRequest::PATH => unary(request, |call| put(&store, call)).await,
        RangeRequest::PATH => unary(request, |call| get(&store, call)).await,
        other => Status::unimplemented(format!("no method {other}")).into_http(),
    })
}

async fn put(store: &ReplicatedStore, put: PutRequest) -> Result<KvResponse, Status> {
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
    let outcome = store.txn(txn).await.map_err(unavailable)?;
    Ok(KvResponse::new(outcome.revision(), None))
}

async fn get(store: &ReplicatedStore, get: RangeRequest) -> Result<KvResponse, Status> {
    if !get.serializable {
        store.barrier().await.map_err(unavailable)?;
    }
    let view = store.view();
    let item = view.get(&get.key);
    Ok(KvResponse::new(view.revision(), item))
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0))
}

fn unavailable(error: impl std::error::Error) -> Status {
    Status::unavailable(error.to_string())
}
