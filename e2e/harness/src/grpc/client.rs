//! gRPC client for one member of etcd or Stoa's store. Any number of callers can share it.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::grpc::message::{KvResponse, PutRequest, RangeRequest};
use crate::{TestError, TestResult, error, grpc};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the call.
    Linearizable,
    /// Reads the member's local state.
    Serializable,
}

/// The result of reading a key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundValue {
    /// The store's revision.
    pub revision: u64,
    /// Length of the value.
    pub value_bytes: usize,
}

/// A connection. Clones share it.
#[derive(Clone, Debug)]
pub struct GrpcClient {
    send: SendRequest<Full<Bytes>>,
    put: Uri,
    range: Uri,
}

impl GrpcClient {
    /// Connects over plain HTTP/2. The connection closes when the last clone is dropped.
    ///
    /// # Errors
    /// Fails if the connection or the HTTP/2 handshake fails.
    pub async fn connect(addr: SocketAddr) -> TestResult<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let (send, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(grpc::WINDOW_BYTES)
            .initial_connection_window_size(grpc::WINDOW_BYTES)
            .initial_max_send_streams(1_000)
            .handshake(TokioIo::new(stream))
            .await?;
        // Callers see connection errors on their own requests.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            send,
            put: uri(addr, grpc::PUT)?,
            range: uri(addr, grpc::RANGE)?,
        })
    }

    /// Stores the value and returns its revision.
    ///
    /// # Errors
    /// Fails if the put is not acknowledged. It may still have been applied.
    pub async fn put(&mut self, key: &[u8], value: &[u8]) -> TestResult<u64> {
        let response = self
            .call(self.put.clone(), PutRequest::encode(key, value))
            .await?;
        Ok(response.revision)
    }

    /// Reads a key.
    ///
    /// # Errors
    /// Fails if the member cannot serve the read.
    pub async fn get(
        &mut self,
        key: &[u8],
        consistency: Consistency,
    ) -> TestResult<Option<FoundValue>> {
        let serializable = consistency == Consistency::Serializable;
        let message = RangeRequest::encode(key, serializable);
        let response = self.call(self.range.clone(), message).await?;
        let found = FoundValue {
            revision: response.revision,
            value_bytes: response.value_bytes,
        };
        Ok((response.count > 0).then_some(found))
    }

    async fn call(&mut self, uri: Uri, message: Bytes) -> TestResult<KvResponse> {
        let mut request = Request::new(Full::new(message));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = uri;
        let headers = request.headers_mut();
        headers.reserve(2);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(grpc::CONTENT_TYPE));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        let response = self.send.send_request(request).await?;
        let frame = read_body(response).await?;
        Ok(KvResponse::decode(&frame)?)
    }
}

fn uri(addr: SocketAddr, path: &str) -> TestResult<Uri> {
    Ok(format!("http://{addr}{path}").parse()?)
}

/// Returns the body of a response whose gRPC status is OK.
async fn read_body(response: Response<Incoming>) -> TestResult<Bytes> {
    error::ensure(response.status().is_success(), || {
        format!("HTTP status {}", response.status())
    })?;
    // An error without a body has its status in the headers.
    let mut status = status(response.headers())?;
    let mut body = response.into_body();
    let mut message = Bytes::new();
    while let Some(frame) = body.frame().await {
        let frame = frame?;
        if let Some(trailers) = frame.trailers_ref() {
            status = self::status(trailers)?;
        } else if let Ok(data) = frame.into_data() {
            message = concat(message, data);
        }
    }
    error::ensure(status == GrpcStatus::Success, || {
        "the response ended without a grpc-status".to_owned()
    })?;
    Ok(message)
}

/// Avoids a copy in the common case of a single chunk.
fn concat(before: Bytes, data: Bytes) -> Bytes {
    if before.is_empty() {
        return data;
    }
    let mut both = BytesMut::from(before);
    both.extend_from_slice(&data);
    both.freeze()
}

#[derive(PartialEq, Eq)]
enum GrpcStatus {
    Missing,
    Success,
}

fn status(headers: &HeaderMap) -> TestResult<GrpcStatus> {
    match headers.get(grpc::STATUS) {
        None => Ok(GrpcStatus::Missing),
        Some(status) if status == "0" => Ok(GrpcStatus::Success),
        Some(status) => {
            let message = headers.get(grpc::MESSAGE);
            Err(TestError::new(format!(
                "grpc-status {}: {}",
                String::from_utf8_lossy(status.as_bytes()),
                message.map_or("".into(), |m| String::from_utf8_lossy(m.as_bytes()))
            )))
        }
    }
}
